"""Reports on many streams in one call to the stream worker (`engine/drive/src/replicas/summaries.rs`)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from services.jetstream_node.storage.queries import RaftStatus
from services.jetstream_node.storage.stream_store import StreamStore
from services.shared.engine import summaries


class TierUsage(Struct, frozen=True, kw_only=True):
    """The totals of the streams with one replica count that a node leads. Bytes are those of one replica."""

    replicas: int
    memory: int
    file: int
    consumers: int
    checksum: int


class LedTotals(Struct, frozen=True):
    """The totals of an account's streams that a node leads."""

    tiers: list[TierUsage] = []


class StoredBytes(Struct, frozen=True):
    """Message bytes by storage type."""

    memory: int = 0
    file: int = 0


_LED_TOTALS: Final = msgspec.json.Decoder(LedTotals)
_LOCAL_USAGE: Final = msgspec.json.Decoder(dict[int, StoredBytes])
_SIZES: Final = msgspec.json.Decoder(dict[int, int])
_STATES: Final = msgspec.json.Decoder(dict[int, msgspec.Raw])
_STATUSES: Final = msgspec.json.Decoder(dict[int, RaftStatus])


def read_led_totals(store: StreamStore, account: int) -> LedTotals:
    """Return the totals of an account's streams that this node leads."""
    return _LED_TOTALS.decode(store.led_totals(account))


async def fetch_local_usage(store: StreamStore) -> dict[int, StoredBytes]:
    """Return the bytes in this node's replicas, by the ID of each account that has any."""
    return await store.summarize(summaries.LocalUsage(), _LOCAL_USAGE)


async def fetch_sizes(store: StreamStore, groups: Sequence[int]) -> dict[int, int]:
    """Return the stored bytes of those streams that are open, by group."""
    return await store.summarize(summaries.StreamSizes(groups), _SIZES)


async def fetch_states(store: StreamStore, groups: Sequence[int]) -> dict[int, msgspec.Raw]:
    """Return the encoded `state` in the info of those streams that are open, by group."""
    return await store.summarize(summaries.StreamStates(groups), _STATES)


async def fetch_raft_statuses(store: StreamStore, groups: Sequence[int]) -> dict[int, RaftStatus]:
    """Return this node's view of those groups that it is a member of."""
    return await store.summarize(summaries.GroupStatuses(groups), _STATUSES) if groups else {}
