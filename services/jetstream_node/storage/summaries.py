"""Reports on many streams in one call to the stream worker (`engine/drive/src/replicas/summaries.rs`)."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from services.jetstream_node.schema.fields import JsonObject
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


async def fetch_led_totals(store: StreamStore, account: int) -> LedTotals:
    """Return the totals of an account's streams that this node leads."""
    return msgspec.convert(await store.operate(summaries.LedUsage(account)), LedTotals)


async def fetch_local_usage(store: StreamStore) -> dict[int, StoredBytes]:
    """Return the bytes in this node's replicas, by the ID of each account that has any."""
    return msgspec.convert(await store.operate(summaries.LocalUsage()), dict[int, StoredBytes], str_keys=True)


async def fetch_sizes(store: StreamStore, groups: Sequence[int]) -> dict[int, int]:
    """Return the stored bytes of those streams that are open, by group."""
    return {int(group): size for group, size in (await store.operate(summaries.StreamSizes(groups))).items()}


async def fetch_states(store: StreamStore, groups: Sequence[int]) -> dict[int, JsonObject]:
    """Return the `state` in the info of those streams that are open, by group."""
    return {int(group): state for group, state in (await store.operate(summaries.StreamStates(groups))).items()}


async def fetch_raft_statuses(store: StreamStore, groups: Sequence[int]) -> dict[int, RaftStatus]:
    """Return this node's view of those groups that it is a member of."""
    response = await store.operate(summaries.GroupStatuses(groups)) if groups else {}
    return msgspec.convert(response, dict[int, RaftStatus], str_keys=True)
