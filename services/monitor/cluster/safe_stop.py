"""Decides whether a node can stop without a Raft group losing its quorum. Any doubt is a no."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec

from services.monitor.cluster.quorum import GroupQuorum, quorums
from services.shared.member.reports import JetStreamReport


class EndangeredGroup(msgspec.Struct, frozen=True):
    """`unavoidable`: it is healthy but has only two replicas, so waiting does not help."""

    account: str
    stream: str
    reason: str
    unavoidable: bool


class PausedStream(msgspec.Struct, frozen=True):
    """A stream whose only replica is on the node. With `memory` storage it loses its messages."""

    account: str
    stream: str
    storage: str


class StopVerdict(msgspec.Struct, frozen=True, kw_only=True):
    """The body of `/safe-to-stop`. `error` says why nothing could be checked."""

    server: str
    safe: bool
    error: str = ""
    would_lose_quorum: list[EndangeredGroup] = []
    would_pause: list[PausedStream] = []
    cluster_protocol: int = 0
    store_format: int = 0


def judge_stop(reports: Sequence[JetStreamReport]) -> StopVerdict:
    """For the node of the first report."""
    own, nodes = reports[0], {report.name: report for report in reports}
    endangered, paused = [], []
    for group in quorums(reports):
        members = [replica.server for replica in group.replicas]
        if members == [own.name] and group.stream:
            paused.append(PausedStream(group.account, group.stream, group.storage))
        elif own.name in members and (reason := _objection(group, own.name, nodes)):
            unavoidable = len(members) == len(group.healthy) == 2 and not group.is_changing
            endangered.append(EndangeredGroup(group.account, group.stream, reason, unavoidable))
    return StopVerdict(
        server=own.name,
        safe=not endangered,
        would_lose_quorum=endangered,
        would_pause=paused,
        cluster_protocol=own.cluster_protocol,
        store_format=own.store_format,
    )


def _objection(group: GroupQuorum, stopping: str, nodes: Mapping[str, JetStreamReport]) -> str:
    if len(group.replicas) == 1 and group.leader:
        return ""  # the meta group of a standalone server
    if group.is_changing:
        return f"The members of {group.group} are changing."
    rest = [name for name in group.healthy if name != stopping]
    if len(rest) < group.quorum_needed:
        return group.explain()
    for name in rest:
        if lost := [other for other in rest if other not in nodes[name].reachable]:
            return f"In {group.group}, {name} does not reach {', '.join(lost)}."
    return ""
