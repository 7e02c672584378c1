"""RPC handlers that run on the leader of a Raft group."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import trio
from msgspec.structs import asdict

from natsfleet.jetstream_node.backup.consumers import CreateStep
from natsfleet.jetstream_node.backup.loader import load_batch
from natsfleet.jetstream_node.consumers.index import ComingLimits, ConsumerIndex
from natsfleet.jetstream_node.replicas.stream_info import EMPTY_STATE, InfoBuilder
from natsfleet.jetstream_node.replicas.swaps import Swaps
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.schema.config import StreamConsumerLimits, count_consumer_replicas
from natsfleet.jetstream_node.schema.errors import ApiError, unavailable
from natsfleet.jetstream_node.schema.info import StreamInfo
from natsfleet.jetstream_node.storage.directory import find_quarantined_copy
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.engine.operations import (
    ConfirmLeadership,
    GroupStatus,
    GroupStatuses,
    Inspect,
    IsErased,
    IsForgotten,
    Status,
    StreamSizes,
    StreamStates,
    TierStatuses,
)
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import rfc3339

LIMITS_COMMIT_S: Final = 3.0
"""A consumer waits this long for new `consumer_limits`, so its client still gets an answer within five seconds."""
_PROBLEMS_OF_CONTENT: Final = ("damaged", "read_errors", "stopped")

WILL_WAIT_S: Final = 3.0
"""A router removes a will from its session's record with the next write after publishing it."""
_WILL_POLL_S: Final = 0.2


class RpcHandlers:
    """Executes calls from this node and its peers."""

    def __init__(
        self,
        registry: Registry,
        store: WorkerClient,
        meta: MetaStore,
        info_builder: InfoBuilder,
        consumer_index: Callable[[Stream], ConsumerIndex],
        swaps: Swaps,
        settings: NodeSettings,
    ) -> None:
        self._directory = settings.directory
        self._capacity = Capacity(registry, settings)
        self._swaps = swaps
        self._consumer_index = consumer_index
        self._registry = registry
        self._store = store
        self._meta = meta
        self._info_builder = info_builder

    def led_totals(self, account_name: str) -> messages.LedTotals:
        """Return the totals of an account's streams that this node leads."""
        account = self._registry.find_account(account_name)
        return messages.LedTotals(self._store.led_totals(account.number) if account else [])

    async def measure_free_bytes(self) -> int | None:
        """Return the free space of the store's file system, if it reports its size."""
        disk = (await self._store.operate(Status(with_groups=False))).disk
        return disk.free_bytes if disk.total_bytes else None

    async def find_intact(self, groups: Sequence[int]) -> frozenset[int]:
        """Return those groups whose replica on this node has lost nothing, and can be read."""
        statuses = await self._store.operate(GroupStatuses(groups))
        problems = await self._store.operate(Inspect())
        voting = {group for group, status in statuses.items() if status.is_voter}
        return frozenset(group for group in voting if problems.get(group) not in _PROBLEMS_OF_CONTENT)

    async def describe_tiers(self, groups: Sequence[int], *, node_id: int) -> messages.TierReplicas:
        views = await self._store.operate(TierStatuses())
        found = [group for group in groups if group in views]
        return messages.TierReplicas(
            node_id,
            object_bytes={group: views[group].object_bytes for group in found},
            recalled={group: views[group].recalled for group in found},
            local_bytes={group: views[group].local_bytes for group in found},
            tiered_bytes={group: views[group].tiered_bytes for group in found},
        )

    async def is_erased(self, erasure: messages.Erasure, *, is_host: bool) -> bool:
        """Return whether neither this node's replica, if it is a host, nor its WAL has the deleted messages."""
        if is_host:
            return await self._store.operate(IsErased(erasure.group, erasure.index))
        return await self._store.operate(IsForgotten(erasure.group))

    def find_quarantined(self, group: int) -> str:
        """Return a quarantined path of this node that may hold a group's messages, or an empty string."""
        return find_quarantined_copy(self._directory, group)

    async def execute_each(self, groups: Sequence[int], call: messages.Rpc[Any]) -> dict[int, Any]:
        """Execute a call for several streams that this node leads. The result omits those that were deleted."""
        owners = {group: self._registry.by_group[group] for group in groups if group in self._registry.by_group}
        streams = {group: stream for group, (_, stream) in owners.items()}
        match call:
            case _ if not streams:
                return {}
            case messages.GetUsage():
                sizes = await self._store.operate(StreamSizes(list(streams)))
                return {group: _describe_usage(*owners[group], size) for group, size in sizes.items()}
            case messages.GetInfo(now, versions=False):
                return await self._describe_each(streams, now)
        raise ApiError(ErrorCode.BAD_REQUEST, f"unknown RPC for several groups: {call!r}")

    async def _describe_each(self, streams: dict[int, Stream], now: str) -> dict[int, StreamInfo]:
        replicated = [group for group, stream in streams.items() if stream.config.num_replicas > 1]
        statuses = await self._store.operate(GroupStatuses(replicated)) if replicated else {}
        infos = {}
        for group, state in (await self._store.operate(StreamStates(list(streams)))).items():
            with suppress(ApiError):  # deleted concurrently
                infos[group] = await self._info_builder.stream_info(
                    streams[group], state, now=now, versions=False, status=statuses.get(group)
                )
        return infos

    def _check_restoring(self, group: int) -> None:
        """Every node gets each call, so one that was paused may lead the finished stream when it reads an old one."""
        if (assignment := self._meta.machine.by_group.get(group)) is not None and not assignment.restorer:
            raise unavailable("the restore that this request belongs to has ended")

    async def execute(self, group: int, call: messages.Rpc[Any], data: bytes = b"") -> Any:
        """Execute a call for a group that this node leads. Raise ApiError on failure."""
        if call.is_restore_step:
            self._check_restoring(group)
        match call:
            case messages.Commit(entry):
                await self._meta.commit(entry)
                return messages.Committed(self._meta.machine.applied)
            case messages.RestoreConsumer(step):
                if isinstance(step, CreateStep):
                    self._capacity.check_memory_for_consumer(group)
                await self._store.execute(group, step.to_command())
                return None
            case messages.MarkEmptied():
                await self._store.execute(group, commands.Purge())
                return None
            case messages.GetTerm():
                if (assignment := self._meta.machine.by_group.get(group)) and len(assignment.hosts) > 1:
                    await self._store.operate(ConfirmLeadership(group))
                return messages.Term((await self._store.operate(GroupStatus(group))).term)
        registered = self._registry.by_group.get(group)
        if registered is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        stream = registered[1]
        match call:
            case messages.GetInfo(_, versions, is_unused):
                state = EMPTY_STATE if is_unused else (await self._store.query(group, queries.InfoRequest())).state
                now = rfc3339(time.time_ns())  # clients subtract `leader_since`, which may be after the request
                return await self._info_builder.stream_info(stream, state, now=now, versions=versions)
            case messages.BeginSwap():
                await self._swaps.begin(*registered)
                return None
            case messages.FindPayload():
                return await _find_payload(self._store, stream, call)
            case messages.EraseCopies():
                from natsfleet.jetstream_node.rpc.mqtt_copies import erase_copies  # Lazy import.

                return await erase_copies(self._store, stream, call)
            case messages.LoadMessages():
                return await load_batch(self._store, stream, data)
            case messages.GetUsage():
                view = await self._store.query(group, queries.InfoRequest())
                return _describe_usage(*registered, view.tier.local_bytes if view.tier else view.state.bytes)
            case messages.GetConsumers(StreamConsumerLimits() as limits):
                return messages.ConsumerConfigs(_check_limits(stream, self._consumer_index(stream), limits))
            case messages.GetConsumers():
                return messages.ConsumerConfigs({name: asdict(each.config) for name, each in stream.consumers.items()})
        raise ApiError(ErrorCode.BAD_REQUEST, f"unknown RPC: {call!r}")


def _check_limits(stream: Stream, index: ConsumerIndex, limits: StreamConsumerLimits) -> dict[str, JsonObject]:
    """Return the consumers above new limits. If there are none, make requests to create one wait for the update."""
    if not (exceeding := index.find_exceeding(limits)):
        index.coming_limits = ComingLimits(limits, stream.assignment.version, trio.current_time() + LIMITS_COMMIT_S)
    return {
        name: {"inactive_threshold": config.inactive_threshold, "max_ack_pending": config.max_ack_pending}
        for name, config in exceeding.items()
    }


def _describe_usage(account: Account, stream: Stream, size: int) -> messages.Usage:
    """The direct consumers of mirrors and sources do not count."""
    listed = [consumer.config for consumer in stream.consumers.values() if not consumer.config.direct]
    if not account.is_tiered:
        return messages.Usage(size, len(listed))
    return messages.Usage(size, len(listed), Counter(count_consumer_replicas(each, stream.config) for each in listed))


async def _find_payload(store: WorkerClient, stream: Stream, search: messages.FindPayload) -> messages.Sequences:
    """Search a stream, and give a will that is found time to go."""
    from natsfleet.jetstream_node.rpc.mqtt_copies import find_payload  # Lazy import.

    deadline = trio.current_time() + WILL_WAIT_S
    found = await find_payload(store, stream, search)
    while search.will_bytes and found.seqs and trio.current_time() < deadline:
        await trio.sleep(_WILL_POLL_S)
        found = await find_payload(store, stream, search)
    return found
