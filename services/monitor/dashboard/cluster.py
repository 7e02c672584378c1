"""The dashboard's figures about missing nodes, replicas, disks and role processes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from services.monitor.cluster.quorum import quorums
from services.shared.member.reports import Disk, JetStreamReport, RouterReport

GROUPS_MAX: Final = 200


class NodeFigures(msgspec.Struct, frozen=True):
    """`memory` is resident bytes by role."""

    name: str
    memory: dict[str, int]
    disk: Disk | None


class GroupFigures(msgspec.Struct, frozen=True, kw_only=True):
    """One Raft group."""

    account: str
    stream: str
    leader: str
    healthy: int
    replicas: int
    lag: int
    has_quorum: bool
    problems: list[str]


class ClusterFigures(msgspec.Struct, frozen=True):
    """`missing` are expected servers that are absent. `groups` has those in trouble first."""

    missing: list[str]
    nodes: list[NodeFigures]
    groups: list[GroupFigures]


def cluster_figures(
    routers: Mapping[str, RouterReport], reports: Sequence[JetStreamReport], *, own: str, listed: Mapping[str, bool]
) -> ClusterFigures:
    """Expected are the members of the meta group, or without one the configured routes.

    `listed` has the servers that already have a row, and whether they answer.
    """
    groups = sorted(
        quorums(reports), key=lambda each: (each.has_quorum, not each.is_degraded, each.account, each.stream)
    )
    missing = [
        each.server for group in groups if not group.stream for each in group.replicas if each.server not in listed
    ]
    if own in routers and not any(len(group.replicas) > 1 for group in groups):
        # A server that has just died still has a row under its name.
        missing = routers[own].unreachable_routes if all(listed.values()) else []
    jetstream = {report.name: report for report in reports}
    rows = [
        GroupFigures(
            account=group.account,
            stream=group.stream,
            leader=group.leader,
            healthy=len(group.healthy),
            replicas=max(len(group.replicas), group.configured_replicas),
            lag=max((replica.lag for replica in group.replicas), default=0),
            has_quorum=group.has_quorum,
            problems=[f"{replica.server}: {replica.problem}" for replica in group.replicas if replica.problem],
        )
        for group in groups[:GROUPS_MAX]
    ]
    return ClusterFigures(missing, [_node(name, router, jetstream.get(name)) for name, router in routers.items()], rows)


def _node(name: str, router: RouterReport, jetstream: JetStreamReport | None) -> NodeFigures:
    processes = [*router.processes, *([jetstream.process] if jetstream and jetstream.process else [])]
    return NodeFigures(
        name, {each.role: each.resident_bytes for each in processes}, jetstream.disk if jetstream else None
    )
