"""Builds the response to `GROUPZ`: every stream's assignment, this node's replicas, and its disk."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from services.jetstream_node.health_loop import Health
from services.jetstream_node.keeping import Keeping
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.machine import MetaMachine
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.refusals import Refusal
from services.shared.engine.operations import Status
from services.shared.engine.streams import META
from services.shared.member.reports import ConsumerStatus, Disk, Follower, Group, JetStreamReport, Process, Replica
from services.shared.runtime.node_usage import own_usage
from services.shared.wire.internal_subjects import CLUSTER_PROTOCOL


class GroupzOptions(msgspec.Struct, frozen=True):
    """Names a stream whose consumers are wanted too."""

    account: str = ""
    stream: str = ""


class _Progress(msgspec.Struct, frozen=True):
    node: int
    lag: int
    current: bool


class _RaftStatus(msgspec.Struct, frozen=True):
    leader: int = 0
    term: int = 0
    voters: list[int] = []
    is_changing: bool = False
    others: list[_Progress] = []


class _Status(msgspec.Struct, frozen=True):
    groups: dict[int, _RaftStatus]
    disk: Disk


class GroupReporter:
    """Reports on one node."""

    def __init__(self, keeping: Keeping, machine: MetaMachine, nodes: Nodes, leaders: Leaders, health: Health) -> None:
        self._keeping = keeping
        self._machine = machine
        self._nodes = nodes
        self._leaders = leaders
        self._health = health

    async def report(self, options: GroupzOptions) -> JetStreamReport:
        """The current state."""
        health = await self._health.state(with_replicas=True)
        status = msgspec.convert(await self._keeping.operate(Status()), _Status, str_keys=True)
        me, name_of = self._leaders.me, self._nodes.name_of
        members = sorted(map(name_of, {*self._machine.nodes, me}))
        replica = self._replica(status.groups.get(META), health.meta)
        groups = [Group(configured_replicas=len(members), peers=members, replica=replica)]
        for row in self._machine.by_group.values():
            problem = health.streams.get(row.group, "")
            group = Group(
                account=row.account,
                stream=row.config["name"],
                storage=row.config["storage"],
                configured_replicas=row.config["num_replicas"],
                peers=sorted(map(name_of, row.hosts)),
                is_moving=bool(row.order),
                replica=self._replica(status.groups.get(row.group), problem) if me in row.hosts else None,
            )
            groups.append(group)
        return JetStreamReport(
            name=name_of(me),
            reachable={name_of(hello.number): hello.server_id for hello in self._nodes.present()},
            groups=[] if self._health.defers_to_hub else groups,
            is_lame_duck=health.is_lame_duck,
            storage_error=health.storage,
            disk=status.disk,
            elections=self._leaders.elections_won,
            cluster_protocol=CLUSTER_PROTOCOL,
            store_format=self._machine.store_format,
            process=msgspec.convert(own_usage(), Process | None, from_attributes=True),
            consumers=await self._consumers(options),
        )

    def _replica(self, status: _RaftStatus | None, problem: str) -> Replica:
        if status is None:
            return Replica(problem=problem or "it is not open yet")
        name_of = self._nodes.name_of
        return Replica(
            problem=problem,
            leader=name_of(status.leader) if status.leader else "",
            term=status.term,
            voters=sorted(map(name_of, status.voters)),
            is_changing=status.is_changing,
            followers=[Follower(name_of(other.node), other.current, other.lag) for other in status.others],
        )

    async def _consumers(self, options: GroupzOptions) -> list[ConsumerStatus]:
        row = self._machine.rows.get((options.account, options.stream))
        if row is not None and self._leaders.is_me(row.group):
            with suppress(Refusal):  # deleted meanwhile
                view = await self._keeping.view(row.group, {"consumers": {}})
                return msgspec.convert(view["consumers"], list[ConsumerStatus])
        return []
