"""Compute each Raft group's quorum from the nodes' reports.

A replica is healthy only if both it and its leader report so.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from natsfleet.shared.system.jetstream_status import CatchUp
from natsfleet.shared.system.reports import Group, JetStreamReport, Replica

UNREACHABLE: Final = "the node is unreachable"
ELECTION_S: Final = 10


class ReplicaHealth(msgspec.Struct, frozen=True):
    """The health of one replica. `problem` is empty if it counts towards the quorum.

    `lag` is in Raft entries. It is unknown without a leader, and for a node that is unreachable.
    """

    server: str
    problem: str
    lag: int | None


class GroupQuorum(msgspec.Struct, frozen=True, kw_only=True):
    """The quorum state of one Raft group. `account` and `stream` are empty for the meta group."""

    group: str
    account: str
    stream: str
    storage: str
    leader: str
    quorum_needed: int
    configured_replicas: int
    replicas: list[ReplicaHealth]
    is_changing: bool
    catching_up: dict[str, CatchUp] = {}
    """The progress of the replicas that needed a copy, by server."""
    move_obstacle: str = ""
    is_electing: bool = False
    """Most replicas are running, and have not been unhealthy for longer than an election or a handover takes."""

    @property
    def healthy(self) -> list[str]:
        """The servers whose replicas count towards the quorum."""
        return [replica.server for replica in self.replicas if not replica.problem]

    @property
    def problems(self) -> list[str]:
        """What is wrong with each of the other replicas."""
        return [f"{replica.server}: {replica.problem}" for replica in self.replicas if replica.problem]

    @property
    def is_degraded(self) -> bool:
        """Whether a replica is unhealthy or missing."""
        return len(self.healthy) < max(len(self.replicas), self.configured_replicas)

    @property
    def has_quorum(self) -> bool:
        """Whether the group has a leader and enough healthy replicas."""
        return bool(self.leader) and len(self.healthy) >= self.quorum_needed

    def explain(self) -> str:
        """Return a human-readable description of the group's state."""
        state = f"is led by {self.leader}" if self.leader else "has no leader"
        counts = (
            f"{len(self.healthy)} of {len(self.replicas)} replicas are healthy, a quorum needs {self.quorum_needed}"
        )
        notes = self.problems
        reachable = sum(replica.problem != UNREACHABLE for replica in self.replicas)
        if not self.leader and self.quorum_needed <= reachable < len(self.replicas):
            notes.append(
                "If this lasts, a replica has lost data or has crashed with a sync interval, and cannot vote; "
                "start the unreachable nodes or remove them"
            )
        if len(self.replicas) < self.configured_replicas:
            notes.append(f"It is configured for {self.configured_replicas} replicas; add a node or start one")
        return ". ".join([f"{self.group[0].upper()}{self.group[1:]} {state}; {counts}", *notes]) + "."


def compute_quorums(reports: Sequence[JetStreamReport]) -> list[GroupQuorum]:
    """Return the quorum state of every group that appears in any report."""
    nodes = {report.name: report for report in reports}
    views: defaultdict[str, dict[str, Group]] = defaultdict(dict)
    for report in reports:
        for group in report.groups:
            views[group.title][report.name] = group
    return [_compute_quorum(group_views, nodes) for group_views in views.values()]


def _compute_quorum(views: Mapping[str, Group], nodes: Mapping[str, JetStreamReport]) -> GroupQuorum:
    replicas = {name: view.replica for name, view in views.items() if view.replica is not None}
    term = max((replica.term for replica in replicas.values()), default=0)
    leader = next((name for name, replica in replicas.items() if replica.leader == name and replica.term == term), "")
    group = views[leader] if leader else next(iter(views.values()))
    leader_replica = replicas[leader] if leader else Replica(voters=group.peers)
    members = sorted({*leader_replica.voters, *(peer for view in views.values() for peer in view.peers)})
    followers = {follower.name: follower for follower in leader_replica.followers}

    def find_problem(name: str) -> str:
        if name not in nodes:
            return UNREACHABLE
        if nodes[name].is_lame_duck:
            return "the node is shutting down"
        if nodes[name].storage_error:
            return nodes[name].storage_error
        if name not in replicas:
            return "the node has not opened its replica"
        if replicas[name].problem or not leader:
            return replicas[name].problem or "it has no leader"
        if name not in leader_replica.voters:
            return "this replica is not a voter yet"
        is_current = name in followers and followers[name].is_current and replicas[name].term == term
        return "" if name == leader or is_current else "this replica is behind its leader"

    def find_lag(name: str) -> int | None:
        if name == leader:
            return 0
        return followers[name].lag if name in followers and name in nodes else None

    def is_settling(name: str) -> bool:
        problem_s = replicas[name].problem_s if name in replicas else 0
        return name in nodes and not nodes[name].storage_error and problem_s is not None and problem_s < ELECTION_S

    return GroupQuorum(
        group=group.title,
        account=group.account,
        stream=group.stream,
        storage=group.storage,
        leader=leader,
        quorum_needed=len(leader_replica.voters) // 2 + 1,
        configured_replicas=group.configured_replicas,
        replicas=[ReplicaHealth(name, find_problem(name), find_lag(name)) for name in members],
        is_changing=leader_replica.is_changing
        or members != leader_replica.voters
        or any(view.is_moving for view in views.values()),
        catching_up={name: each.catch_up for name, each in followers.items() if each.catch_up},
        move_obstacle=group.move_obstacle,
        is_electing=2 * sum(map(is_settling, members)) > len(members),
    )
