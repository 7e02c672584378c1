"""Copies the names of consumers into the meta state in the background, and executes the deletions noted there."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.consumers.records import RECORD_BYTES_MAX, build_record, is_recorded
from natsfleet.jetstream_node.meta.entries import RecordConsumers
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.shared.engine.operations import META
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

INTERVAL_S: Final = 1.0


class ConsumerRecorder:
    """Keeps the records of the streams that this node serves current. No request waits for it."""

    def __init__(
        self,
        lifecycle: StreamLifecycle,
        registry: Registry,
        machine: MetaStateMachine,
        leaders: LeaderTracker,
        commit: Callable[[RecordConsumers], Awaitable[None]],
        log: Logger,
        *,
        max_payload: Callable[[], int],
    ) -> None:
        self._lifecycle = lifecycle
        self._registry = registry
        self._machine = machine
        self._leaders = leaders
        self._commit = commit
        self._log = log
        self._max_payload = max_payload
        self._node_count = 0
        self._due: set[int] = set()

    async def run(self) -> None:
        """Record changes until cancelled."""
        while True:
            await wait_for_tick(INTERVAL_S)
            await self.record_changes()

    async def record_changes(self) -> None:
        """Record the streams that may have changed. Without a meta leader, they stay due."""
        machine = self._machine
        self._due |= self._lifecycle.take_changed()
        if self._node_count != len(machine.nodes):
            self._node_count = len(machine.nodes)
            self._due.update(machine.by_group)
        for group in list(self._due):
            with Boundary(self._log, "the record of a stream's consumers"):
                try:
                    await self._record(group)
                except ApiError as error:
                    self._log.debug(f"JetStream: group {group}: recording the consumers failed, retrying: {error}")
                    if self._leaders.leader_of(META):
                        continue
                    return
            self._due.discard(group)

    async def _record(self, group: int) -> None:
        if not self._lifecycle.has_loaded(group) or group not in self._registry.by_group:
            return
        account, stream = self._registry.by_group[group]
        # A node that was only cut off has kept serving the stream.
        for name in stream.assignment.deleted_consumers:
            if (consumer := stream.consumers.get(name)) and stream.assignment.has_deleted(name, consumer.created):
                await self._lifecycle.delete_consumer(account, stream, consumer)
        if self._lifecycle.has_loaded(group) and is_recorded(self._machine, stream.assignment):
            record = build_record(stream.consumers.values(), bytes_max=min(RECORD_BYTES_MAX, self._max_payload() // 2))
            if record != (None if stream.assignment.has_unrecorded_consumers else stream.assignment.consumers):
                await self._commit(RecordConsumers(group, record or {}, too_many=record is None))
