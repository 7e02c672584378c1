"""Work that the meta leader does without a request: after its election, and when nodes come and go."""

from __future__ import annotations

import time
from typing import Final

import trio

from natsfleet.jetstream_node.api.meta_leader.account_purge import AccountPurger
from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.moves import StreamMover
from natsfleet.jetstream_node.cluster.info import ClusterContext, build_meta_info
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.advisories import domain_leader_elected
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.engine.operations import META, GroupStatus
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.system.jetstream_status import ApiBacklog
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.times import rfc3339

RECONCILE_INTERVAL_S: Final = 1.0
REVIEW_INTERVAL_S: Final = 30.0
"""A reconciliation is repeated this often without a change, because a node may have got room for a replica."""


class MetaLeaderTasks:
    """Repairs stream assignments. `context` is None on a standalone node."""

    def __init__(
        self,
        assigner: StreamAssigner,
        mover: StreamMover,
        purger: AccountPurger,
        machine: MetaStateMachine,
        store: WorkerClient,
        publisher: Publisher,
        context: ClusterContext | None,
    ) -> None:
        self._assigner = assigner
        self._mover = mover
        self._purger = purger
        self._machine = machine
        self._store = store
        self._publisher = publisher
        self._context = context

    async def take_over(self) -> None:
        """Finish the previous meta leader's work and announce the election."""
        self._purger.resume()
        await self._assigner.abort_stale_restores()
        for node_id in list(self._machine.removed):
            await self._mover.replace_removed(node_id, now=rfc3339(time.time_ns()))
        if self._context is not None and self._publisher.system is not None:
            cluster = build_meta_info(
                self._context,
                await self._store.operate(GroupStatus(META)),
                nodes=self._machine.nodes,
                backlog=ApiBacklog(),
            )
            if cluster.leader:
                self._publisher.advise(self._publisher.system, domain_leader_elected(cluster))

    async def reconcile_placement(self) -> None:
        """Place the replicas that streams lack."""
        await self._mover.reconcile(now=rfc3339(time.time_ns()))

    async def keep_reconciling(self, nodes: Membership, leaders: LeaderTracker, log: Logger) -> None:
        """While this node is the meta leader, reconcile the placement after each change of the assignments or nodes."""
        machine, handled = self._machine, None
        while True:
            await wait_for_tick(RECONCILE_INTERVAL_S)
            if not machine.unsettled or not leaders.is_leader(META):
                continue
            states = [(nodes.is_online(each), nodes.is_absent(each)) for each in machine.nodes]
            inputs = machine.applied, states, trio.current_time() // REVIEW_INTERVAL_S
            if inputs != handled:
                handled = inputs
                with Boundary(log, "a reconciliation of placement"):
                    try:
                        await self.reconcile_placement()
                    except ApiError as error:
                        handled = None
                        if leaders.is_leader(META):
                            log.warn(f"JetStream cannot place the missing replicas yet: {error.description}")
