"""Check whether a node can stop without any Raft group losing its quorum. Uncertain cases count as unsafe."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from natsfleet.monitor.cluster.quorum import GroupQuorum, compute_quorums
from natsfleet.shared.system.reports import JetStreamReport


class AtRiskGroup(msgspec.Struct, frozen=True):
    """A group that would lose its quorum.

    `unavoidable` means it is healthy but has only two replicas, so waiting will not help.
    """

    account: str
    stream: str
    reason: str
    unavoidable: bool


class PausedStream(msgspec.Struct, frozen=True):
    """A stream whose only replica is on the node. With `memory` storage it loses its messages."""

    account: str
    stream: str
    storage: str


class SafeToStopResult(msgspec.Struct, frozen=True, kw_only=True):
    """The response body of `/safe-to-stop`. `error` is set if the check could not run."""

    server: str
    safe: bool
    error: str = ""
    would_lose_quorum: list[AtRiskGroup] = []
    would_pause: list[PausedStream] = []
    cluster_protocol: int = 0
    store_format: int = 0


def check_safe_to_stop(reports: Sequence[JetStreamReport]) -> SafeToStopResult:
    """Check whether the node that sent the first report can stop safely."""
    local, nodes = reports[0], {report.name: report for report in reports}
    at_risk, paused = [], []
    for group in compute_quorums(reports):
        members = [replica.server for replica in group.replicas]
        if members == [local.name] and group.stream:
            paused.append(PausedStream(group.account, group.stream, group.storage))
        elif local.name in members and (reason := _find_quorum_risk(group, local.name, nodes)):
            unavoidable = len(members) == len(group.healthy) == 2 and not group.is_changing
            at_risk.append(AtRiskGroup(group.account, group.stream, reason, unavoidable))
    return SafeToStopResult(
        server=local.name,
        safe=not at_risk,
        would_lose_quorum=at_risk,
        would_pause=paused,
        cluster_protocol=local.cluster_protocol,
        store_format=local.store_format,
    )


def _find_quorum_risk(group: GroupQuorum, stopping: str, nodes: Mapping[str, JetStreamReport]) -> str:
    if len(group.replicas) == 1 and group.leader:
        return ""  # the meta group of a standalone server
    if group.is_changing:
        return f"The members of {group.group} are changing."
    remaining = [name for name in group.healthy if name != stopping]
    if len(remaining) < group.quorum_needed:
        return group.explain()
    for name in remaining:
        if unreachable := [other for other in remaining if other not in nodes[name].reachable]:
            return f"In {group.group}, {name} cannot reach {', '.join(unreachable)}."
    return ""
