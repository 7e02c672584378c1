"""Builds the response to `GROUPZ`: every stream's assignment, this node's replicas, and its disk."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial

import msgspec
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.info import ClusterContext, build_catch_up, find_move_obstacle
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine, StreamAssignment
from natsfleet.jetstream_node.monitoring.consumer_pages import for_each_consumer
from natsfleet.jetstream_node.monitoring.findings import Inspector
from natsfleet.jetstream_node.monitoring.health import HealthMonitor, WorkerBlockedError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import META, EncryptionStatus, GroupStatuses, RaftStatus, Status
from natsfleet.shared.linux.usage import own_usage
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.system.reports import (
    FINDINGS_MAX,
    ConsumerStatus,
    Disk,
    Encryption,
    Findings,
    Follower,
    Group,
    JetStreamReport,
    Process,
    RaftConnection,
    ReadCounters,
    Replica,
    StreamName,
    TierReport,
    UnappliedDeclaration,
    UnsentMessages,
)
from natsfleet.shared.wire.internal_subjects import CLUSTER_PROTOCOL


class GroupzOptions(msgspec.Struct, frozen=True):
    """`account` and `stream` select a stream whose consumers are included. `only` leaves out all other streams."""

    account: str = ""
    stream: str = ""
    only: list[StreamName] | None = None
    findings: bool = False
    unsent: bool = False


class GroupReporter:
    """Builds the `GROUPZ` report of this node."""

    def __init__(
        self,
        store: WorkerClient,
        machine: MetaStateMachine,
        nodes: Membership,
        leaders: LeaderTracker,
        health: HealthMonitor,
        inspector: Inspector,
        context: ClusterContext | None,
        list_connections: Callable[[], list[RaftConnection]],
        list_unapplied: Callable[[], list[UnappliedDeclaration]],
        report_tiers: Callable[[], TierReport],
    ) -> None:
        self._report_tiers = report_tiers
        self._list_unapplied = list_unapplied
        self._list_connections = list_connections
        self._context = context
        self._inspector = inspector
        self._store = store
        self._machine = machine
        self._nodes = nodes
        self._leaders = leaders
        self._health = health
        self._groups: dict[int, RaftStatus] = {}
        self._disk = Disk()
        self._reads = ReadCounters()
        self._encryption = Encryption()

    async def report(self, options: GroupzOptions) -> JetStreamReport:
        """Collect the current state."""
        health = await self._health.state(with_replicas=True)
        consumers, findings = list[ConsumerStatus](), self._inspector.list_surveyed()
        # A blocked worker fails the request, because an empty list would say that everything has been sent.
        unsent = list[UnsentMessages]()
        if options.unsent:
            unsent = await self._health.unless_blocked(partial(self._inspector.list_unsent, self._store))
        try:
            if options.findings:
                findings = await self._health.unless_blocked(partial(self._inspector.inspect, health.streams))
            consumers = await self._health.unless_blocked(partial(self._query_worker, options))
        except WorkerBlockedError as error:
            # The counters stay as they were last seen. The Raft state is unknown.
            self._groups = {}
            health = replace(health, meta=str(error), streams=dict.fromkeys(self._machine.by_group, str(error)))
        local_id, name_of = self._leaders.local_id, self._nodes.name_of
        members = sorted(map(name_of, {*self._machine.nodes, local_id}))
        statuses = self._groups  # another report can replace them between two batches
        sorted_names = cache(lambda nodes: sorted(map(name_of, nodes)))
        replica = self._replica(META, statuses.get(META), health.meta, sorted_names)
        groups = [Group(configured_replicas=len(members), peers=members, replica=replica)]

        def add_groups(assignments: Sequence[StreamAssignment]) -> None:
            for assignment in assignments:
                number, problem = assignment.group, health.streams.get(assignment.group, "")
                obstacle = self._context and find_move_obstacle(self._context, assignment)
                is_hosted = local_id in assignment.hosts
                group = Group(
                    account=assignment.account,
                    stream=assignment.config.name,
                    storage=assignment.config.storage,
                    configured_replicas=assignment.config.num_replicas,
                    peers=sorted_names(assignment.hosts),
                    is_moving=bool(assignment.move_index),
                    move_obstacle=obstacle.description if obstacle else "",
                    is_account_removed=self._inspector.is_account_removed(number),
                    replica=self._replica(number, statuses.get(number), problem, sorted_names) if is_hosted else None,
                )
                groups.append(group)

        await for_each_batch(self._select(options), add_groups)
        return JetStreamReport(
            name=name_of(local_id),
            reachable={
                name_of(announcement.node_id): announcement.server_id for announcement in self._nodes.online_nodes()
            },
            groups=[] if self._health.defers_to_hub else groups,
            removed=[each.name for each in self._nodes.peers().values() if each.node_id in self._machine.removed],
            is_lame_duck=health.is_lame_duck,
            storage_error=health.storage,
            disk=self._disk,
            reads=self._reads,
            elections=self._leaders.elections_won,
            raft_connections=self._list_connections(),
            cluster_protocol=CLUSTER_PROTOCOL,
            store_format=self._machine.store_format,
            can_finalize=self._machine.has_held_streams
            and all(node.store_format_max > self._machine.store_format for node in self._nodes.online_nodes()),
            is_split=self._health.is_split,
            findings=Findings() if self._health.defers_to_hub else findings,
            unapplied=self._list_unapplied()[:FINDINGS_MAX],
            unsent=unsent,
            harms=self._inspector.list_harms(),
            waits=self._inspector.list_waits(),
            backups=self._inspector.list_backups(self._machine),
            encryption=self._encryption,
            tiers=self._report_tiers(),
            process=msgspec.convert(own_usage(), Process | None, from_attributes=True),
            consumers=consumers,
        )

    def _select(self, options: GroupzOptions) -> list[StreamAssignment]:
        if options.only is None:
            return list(self._machine.by_group.values())
        return [found for name in options.only if (found := self._machine.assignments.get((name.account, name.stream)))]

    async def _query_worker(self, options: GroupzOptions) -> list[ConsumerStatus]:
        """Refresh the status, and return the requested consumers."""
        status = await self._store.operate(Status(with_groups=options.only is None))
        groups = status.groups
        if options.only is not None:
            groups = await self._store.operate(GroupStatuses([META, *(each.group for each in self._select(options))]))
        self._groups, self._disk = groups, msgspec.convert(status.disk, Disk, from_attributes=True)
        self._reads = msgspec.convert(status.reads, ReadCounters, from_attributes=True)
        self._encryption = msgspec.convert(
            await self._store.operate(EncryptionStatus()), Encryption, from_attributes=True
        )
        return await self._consumers(options)

    def _replica(
        self, group: int, status: RaftStatus | None, problem: str, sorted_names: Callable[[tuple[int, ...]], list[str]]
    ) -> Replica:
        if status is None:
            return Replica(problem=problem or "it is not open yet", problem_s=None if problem else 0)
        name_of = self._nodes.name_of
        return Replica(
            problem=problem,
            problem_s=self._inspector.unhealthy_s(group),
            leader=name_of(status.leader) if status.leader else "",
            term=status.term,
            voters=sorted_names(tuple(status.voters)),
            is_changing=status.is_changing,
            followers=[
                Follower(name_of(other.node), other.current, other.lag, build_catch_up(other))
                for other in status.followers
            ],
        )

    async def _consumers(self, options: GroupzOptions) -> list[ConsumerStatus]:
        assignment = self._machine.assignments.get((options.account, options.stream))
        consumers = list[ConsumerStatus]()

        async def add(_group: int, _: queries.ConsumerDefinition, view: queries.ConsumerView) -> None:
            consumers.append(msgspec.convert(view, ConsumerStatus, from_attributes=True))

        if assignment is not None and self._leaders.is_leader(assignment.group):
            await for_each_consumer(self._store, [assignment.group], add)
        return consumers
