"""Work that the meta leader does without a request: after its election, and when nodes join."""

from __future__ import annotations

import time

from services.jetstream_node.api.meta_leader.assignments import StreamAssigner
from services.jetstream_node.cluster.info import ClusterContext, build_meta_info
from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.storage.worker_client import WorkerClient
from services.jetstream_node.streams.advisories import domain_leader_elected
from services.jetstream_node.transport.publisher import Publisher
from services.shared.engine.operations import META, GroupStatus
from services.shared.system.jetstream_status import ApiBacklog
from services.shared.wire.times import rfc3339


class MetaLeaderTasks:
    """Repairs stream assignments. `context` is None on a standalone node."""

    def __init__(
        self,
        assigner: StreamAssigner,
        machine: MetaStateMachine,
        store: WorkerClient,
        publisher: Publisher,
        context: ClusterContext | None,
    ) -> None:
        self._assigner = assigner
        self._machine = machine
        self._store = store
        self._publisher = publisher
        self._context = context

    async def take_over(self) -> None:
        """Finish the previous meta leader's work and announce the election."""
        await self._assigner.abort_stale_restores(self._store.incarnation)
        for node_id in list(self._machine.removed):
            async with self._assigner.lock:
                await self._assigner.evacuate(node_id, removed=True, now=rfc3339(time.time_ns()))
        if self._context is not None and self._publisher.system is not None:
            cluster = build_meta_info(
                self._context,
                await self._store.operate(GroupStatus(META)),
                nodes=self._machine.nodes,
                backlog=ApiBacklog(),
            )
            if cluster.leader:
                self._publisher.advise(self._publisher.system, domain_leader_elected(cluster))

    async def add_missing_replicas(self) -> None:
        """Place the missing replicas of under-replicated streams."""
        if self._assigner.lacks_replicas():
            async with self._assigner.lock:
                await self._assigner.add_missing_replicas(now=rfc3339(time.time_ns()))
