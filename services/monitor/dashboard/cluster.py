"""Dashboard statistics for missing nodes, replicas, disks and role processes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from services.monitor.cluster.quorum import compute_quorums
from services.shared.system.reports import Disk, JetStreamReport, RouterReport

GROUPS_MAX: Final = 200


class NodeStats(msgspec.Struct, frozen=True):
    """Resource usage of one node. `memory` maps each role to its resident bytes."""

    name: str
    memory: dict[str, int]
    disk: Disk | None


class GroupStats(msgspec.Struct, frozen=True, kw_only=True):
    """The health of one Raft group."""

    account: str
    stream: str
    leader: str
    healthy: int
    replicas: int
    lag: int
    has_quorum: bool
    problems: list[str]


class ClusterStats(msgspec.Struct, frozen=True):
    """Cluster health. `missing` lists expected servers that are absent; `groups` lists unhealthy groups first."""

    missing: list[str]
    nodes: list[NodeStats]
    groups: list[GroupStats]


def build_cluster_stats(
    routers: Mapping[str, RouterReport],
    reports: Sequence[JetStreamReport],
    *,
    local_name: str,
    listed: Mapping[str, bool],
) -> ClusterStats:
    """Summarize cluster health.

    The expected servers are the meta group's members or, without a meta group, the configured routes.

    `listed` maps each server that already has a row to whether it responded.
    """
    groups = sorted(
        compute_quorums(reports),
        key=lambda entry: (entry.has_quorum, not entry.is_degraded, entry.account, entry.stream),
    )
    missing = [
        entry.server for group in groups if not group.stream for entry in group.replicas if entry.server not in listed
    ]
    if local_name in routers and not any(len(group.replicas) > 1 for group in groups):
        # A server that has just died still has a row under its name.
        missing = routers[local_name].unreachable_routes if all(listed.values()) else []
    jetstream = {report.name: report for report in reports}
    rows = [
        GroupStats(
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
    return ClusterStats(
        missing, [_build_node_stats(name, router, jetstream.get(name)) for name, router in routers.items()], rows
    )


def _build_node_stats(name: str, router: RouterReport, jetstream: JetStreamReport | None) -> NodeStats:
    processes = [*router.processes, *([jetstream.process] if jetstream and jetstream.process else [])]
    return NodeStats(
        name, {process.role: process.resident_bytes for process in processes}, jetstream.disk if jetstream else None
    )
