"""`STREAMZ`, with which the console lists streams and consumers. Each node answers for the streams that it leads."""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nlargest, nsmallest
from operator import attrgetter
from typing import Annotated, Literal, TypeAlias

import msgspec

from natsfleet.shared.system.jetstream_status import Source
from natsfleet.shared.system.reports import ConsumerStatus

StreamOrder: TypeAlias = Literal["name", "messages", "bytes", "consumers"]
ConsumerOrder: TypeAlias = Literal["name", "num_pending", "num_ack_pending", "num_redelivered"]
_Count: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 32)]


class StreamzOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Without `stream`, asks for the first `limit` streams. With it, asks for that stream and a page of its consumers."""

    account: str = ""
    stream: str = ""
    consumer: str = ""
    """Selects one consumer, and adds its configuration."""
    buckets: bool = False
    search: str = ""
    """A part of the name, or of a stream's account or subjects, or of a consumer's description. Case is ignored.

    A subject also finds the streams that store it.
    """
    search_accounts: frozenset[str] = frozenset()
    """The accounts whose names in their JWTs the search has found."""
    subject: str = ""
    """Selects the streams that store some of these subjects, or the consumers that read some."""
    hosted: bool = False
    """Lists the streams that have a replica on this node, as leader or as follower."""
    stream_order: StreamOrder = "name"
    consumer_order: ConsumerOrder = "name"
    offset: _Count = 0
    limit: _Count = 0


class StreamRow(msgspec.Struct, frozen=True):
    """A stream. Without a `leader`, its counts are unknown and zero."""

    account: str
    name: str
    leader: str
    replicas: int
    storage: str
    messages: int = 0
    bytes: int = 0
    consumers: int = 0
    max_bytes: int = -1


class ConsumerRow(msgspec.Struct, frozen=True, kw_only=True):
    status: ConsumerStatus
    description: str
    created: str
    is_paused: bool
    delivered_seq: int
    ack_floor_seq: int
    config: object = None
    deliveries: int
    """Includes redeliveries."""


class WaitingLetters(msgspec.Struct, frozen=True):
    stream: str
    pending: int
    error: str = ""


class StreamDetail(msgspec.Struct, frozen=True, kw_only=True):
    config: object
    subjects: list[str]
    created: str
    first_seq: int = 0
    last_seq: int = 0
    last_time: str = ""
    sources: list[Source] = []
    dead_letters: list[WaitingLetters] = []
    consumers: list[ConsumerRow] = []
    consumers_found: int = 0


class Streamz(msgspec.Struct, frozen=True):
    """The response. `total` counts the matching streams of this node."""

    rows: list[StreamRow] = []
    total: int = 0
    detail: StreamDetail | None = None


def first_streams(rows: Iterable[StreamRow], order: StreamOrder, count: int) -> list[StreamRow]:
    """Return the first streams by name, or those with the largest value."""
    if order == "name":
        return nsmallest(count, rows, key=attrgetter("name", "account"))
    return nlargest(count, rows, key=attrgetter(order, "name", "account"))
