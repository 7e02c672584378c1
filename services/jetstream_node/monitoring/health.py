"""Replica health for `/healthz`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.extension import Stance
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.monitoring.healthz import NodeHealth
from natsfleet.jetstream_node.replicas.disk_stalls import STALL_S, describe_stall
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.jetstream_node.transport.router_link import RouterLink
from natsfleet.shared.engine.operations import META, Inspect
from natsfleet.shared.system.reports import StreamName

BLOCKED_S: Final = 5.0
"""Monitoring pages stop waiting for a stream worker that has been stalled for this long."""
ANSWER_S: Final = 0.25
"""A worker that is merely waiting for a background write answers within this time."""

T = TypeVar("T")

_REASONS: Final = {
    "no_leader": "it has no leader",
    "not_voter": "this replica is not a voter yet",
    "behind": "this replica is catching up",
    "no_commits": "its entries are not being committed",
    "no_entries": "this replica does not receive its leader's entries",
    "damaged": "this replica is damaged and is waiting to be repaired",
    "read_errors": "this replica cannot read its files",
    "stopped": "this replica has stopped at a committed entry that it cannot apply",
    "unwritable": "this replica cannot write its files",
}


class WorkerBlockedError(Exception):
    """The stream worker does not answer, because it is blocked on its disk or is in a long step."""


class WorkerBusyError(WorkerBlockedError):
    """The stream worker does not answer because it computes."""


class HealthMonitor:
    """Evaluates the health of this node and its replicas.

    `list_unloaded` returns the streams whose account the resolver has yet to supply.
    """

    def __init__(
        self,
        store: WorkerClient,
        registry: Registry,
        reconciler: Reconciler,
        nodes: Membership,
        leaders: LeaderTracker,
        router: RouterLink,
        *,
        list_unloaded: Callable[[], list[StreamAssignment]],
    ) -> None:
        self._list_unloaded = list_unloaded
        self._store = store
        self._registry = registry
        self._reconciler = reconciler
        self._nodes = nodes
        self._leaders = leaders
        self._router = router

    @property
    def defers_to_hub(self) -> bool:
        """Whether another server runs JetStream for this node's clients, so that the local groups do not matter."""
        return self._router.defers_to_hub

    @property
    def is_split(self) -> bool:
        """Whether this node serves its own streams, although another server runs JetStream for its domain."""
        return self._router.stance is Stance.SPLIT

    async def state(self, *, with_replicas: bool) -> NodeHealth:
        """Return the node's health.

        Only `with_replicas` queries the stream worker. If that does not answer, the reason is the answer.
        """
        health, router = await self._check_jetstream(with_replicas=with_replicas), self._router.info
        return replace(health, is_lame_duck=router.lame_duck, silent_routers=router.silent_routers)

    async def _check_jetstream(self, *, with_replicas: bool) -> NodeHealth:
        if self._router.stance is Stance.WAITING:
            return NodeHealth(meta=self._describe_wait())
        if not with_replicas or self.defers_to_hub:
            return NodeHealth()
        # Collect these before querying the stream worker, so that its response covers every stream seen as open.
        local_id, was_running = self._nodes.local.node_id, self._reconciler.is_running
        assignments = [
            stream.assignment for _, stream in self._registry.by_group.values() if local_id in stream.assignment.peers
        ]
        unloaded = [
            StreamName(each.account, each.config.name) for each in self._list_unloaded() if local_id in each.peers
        ]
        faults = {assignment.group: self._reconciler.unavailable_reason(assignment) for assignment in assignments}
        try:
            if stall := describe_stall(self._store.stalled_s()):
                raise WorkerBlockedError(stall)
            unhealthy = await self.unless_blocked(lambda: self._store.operate(Inspect()), after_s=STALL_S)
        except WorkerBusyError as error:
            return NodeHealth(storage=self._store.failure, meta=str(error))
        except WorkerBlockedError as error:
            return NodeHealth(storage=self._store.failure or str(error))
        meta = self._nodes.conflict
        if not meta and (unhealthy.get(META) == "no_leader" or not self._reaches_meta_leader()):
            meta = "JetStream has not established contact with a meta leader"
        elif not meta and unhealthy.get(META) == "no_commits":
            meta = "JetStream cannot commit changes to its meta group"
        elif not meta and (META in unhealthy or not was_running):
            meta = "JetStream is not current with the meta leader"
        streams = {
            group: fault or _REASONS[unhealthy[group]] for group, fault in faults.items() if fault or group in unhealthy
        }
        return NodeHealth(
            storage=self._store.failure,
            meta=meta,
            streams=streams,
            unloaded=unloaded,
        )

    async def unless_blocked(self, query: Callable[[], Awaitable[T]], *, after_s: float = BLOCKED_S) -> T:
        """Run a query of the stream worker. Raise WorkerBlockedError if a stall or a step lasts `after_s` meanwhile."""

        scope = trio.CancelScope()
        stalled_s = busy_s = 0.0

        async def watch() -> None:
            nonlocal stalled_s, busy_s
            await trio.sleep(ANSWER_S)
            while max(stalled_s := self._store.stalled_s(), busy_s := self._store.busy_s()) < after_s:
                await trio.sleep(after_s - max(stalled_s, busy_s))
            scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch)
                with scope:
                    result = await query()
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None  # only the query can fail
        if scope.cancelled_caught and stalled_s < busy_s / 2:
            raise WorkerBusyError(f"the stream worker has been busy with one step for {busy_s:.1f} s")
        if scope.cancelled_caught:
            raise WorkerBlockedError(describe_stall(max(stalled_s, after_s)))
        return result

    def _describe_wait(self) -> str:
        if self._router.info.hub_refusal:
            return (
                "JetStream is waiting for a hub to extend, but the hub does not share its JetStream with this leafnode"
            )
        return "JetStream is waiting for the hub, whose domain this leafnode may extend"

    def _reaches_meta_leader(self) -> bool:
        """Return whether requests from this node's clients can reach a meta leader."""
        leader = self._nodes.peers().get(self._leaders.leader_of(META))
        return self._leaders.is_leader(META) or (
            leader is not None and self._router.info.reaches(leader.server_id, leader.cluster)
        )
