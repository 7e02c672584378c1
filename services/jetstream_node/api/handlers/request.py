"""The parsed API request, and response builders shared by the handlers."""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec import Struct

from services.jetstream_node.api.handlers.read_scope import ReadScope
from services.jetstream_node.schema.config import render_config
from services.jetstream_node.schema.encoding import to_json
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.storage.queries import ConsumerView
from services.jetstream_node.streams.registry import Account, Consumer, Stream
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.times import rfc3339

T = TypeVar("T")

NAMES_PAGE: Final = 1024
LIST_PAGE: Final = 256


class Request(Struct, frozen=True, kw_only=True):
    """An API request. `args` are the subject tokens matched by the endpoint's wildcards; `now_ns` is wall-clock time."""

    account: Account
    args: tuple[str, ...]
    body: bytes
    now_ns: int
    headers: bytes = b""
    reply: bytes = b""

    @property
    def now(self) -> str:
        """The request time in RFC 3339 format."""
        return rfc3339(self.now_ns)

    @property
    def read_scope(self) -> ReadScope:
        """The subjects that the sender may read."""
        return ReadScope(self.headers)

    def stream(self) -> Stream:
        """Return the stream named in the subject, or raise ApiError."""
        stream = self.account.streams.get(self.args[0])
        if stream is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        return stream

    def consumer(self) -> tuple[Stream, Consumer]:
        """Return the stream and consumer named in the subject, or raise ApiError."""
        stream = self.stream()
        consumer = stream.consumers.get(self.args[1])
        if consumer is None:
            raise ApiError(ErrorCode.CONSUMER_NOT_FOUND)
        return stream, consumer


def paginate(items: list[T], offset: int, *, limit: int) -> tuple[JsonObject, list[T]]:
    """Return the paging fields of the response and the items on the requested page."""
    start = min(max(offset, 0), len(items))
    return {"total": len(items), "offset": start, "limit": limit}, items[start : start + limit]


def build_consumer_info(
    stream: Stream, consumer: Consumer, view: ConsumerView, *, now: str, versions: bool = False
) -> JsonObject:
    """Build consumer info from the stream worker's `view`."""
    info: JsonObject = {
        "stream_name": stream.name,
        "name": consumer.name,
        "created": consumer.created,
        "config": render_config(consumer.config, versions=versions),
        "delivered": view.delivered,
        "ack_floor": view.ack_floor,
        "num_ack_pending": view.num_ack_pending,
        "num_redelivered": view.num_redelivered,
        "num_waiting": view.num_waiting,
        "num_pending": view.num_pending,
    }
    optional = {
        "cluster": view.cluster,
        "push_bound": view.push_bound,
        "paused": view.paused,
        "pause_remaining": view.pause_remaining,
        "dead_letters": view.dead_letters and to_json(view.dead_letters),
        "ts": now,
        "priority_groups": view.priority_groups,
        "reset_seq": view.reset_seq,
    }
    return info | {name: value for name, value in optional.items() if value}
