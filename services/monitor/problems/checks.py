"""Decides what is a problem. The thresholds are those of the alerts, which also wait for a problem to last."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from natsfleet.monitor.cluster.quorum import UNREACHABLE, GroupQuorum
from natsfleet.monitor.problems.observation import Observation
from natsfleet.shared.problems.formatting import format_duration
from natsfleet.shared.problems.harm_checks import NodeReports, check_nodes
from natsfleet.shared.problems.kinds import Problem, build_problem, rank_kinds
from natsfleet.shared.problems.node_checks import check_credentials, check_jetstream, check_router, format_title
from natsfleet.shared.system.reports import DEPARTURE_S, EdgeSite, RouterReport, StreamName
from natsfleet.shared.wire.times import SECOND_NS, rfc3339

FORECAST_BASIS_S: Final = 15 * 60
"""A forecast needs this much history."""
DEGRADED_LISTED_MAX: Final = 3


def find_problems(seen: Observation) -> list[Problem]:
    """Return every problem, the worst first. One whose start is unknown has no `since`."""
    checks = _Checks(seen)
    found = [*checks.servers(), *checks.groups(), *checks.versions(), *checks.leafnodes(), *checks.backups()]
    routers = {name: server.router for name, server in seen.servers.items() if server.router}
    reports = {report.name: report for report in seen.jetstream}
    nodes = [NodeReports(name, routers.get(name), reports.get(name)) for name in {**routers, **reports}]
    found += check_nodes(nodes, seen.now_s)
    found += check_credentials(routers, seen.now_s)
    for name, router in routers.items():
        found += [*checks.links(name, router), *check_router(name, router, seen.now_s)]
    sites = {name for router in routers.values() for name in router.expected_leafnodes}
    for report in seen.jetstream:
        found += check_jetstream(report, sites=sites, growth=seen.growth.get(report.name, 0))
    # Another server's clock may be ahead.
    now = rfc3339(int(seen.now_s) * SECOND_NS)
    found = [replace(problem, since=now) if problem.since > now else problem for problem in found]
    rank = rank_kinds(found)
    return sorted(found, key=lambda problem: (rank[problem.kind], problem.since, problem.title))


class _Checks:
    def __init__(self, seen: Observation) -> None:
        self._seen = seen
        self._restarting = seen.restarting

    def _is_planned(self, absent: Collection[str]) -> bool:
        """Return whether a restart explains that these servers do not take part."""
        restarting = self._restarting
        return self._seen.local_name in restarting or (bool(absent) and restarting.issuperset(absent))

    def servers(self) -> Iterator[Problem]:
        seen = self._seen
        edges = {each.name for each in self._departures()}
        for name in set(seen.missing) - edges:
            cause = f"{name} does not answer {seen.local_name}. It has stopped, hangs, or is cut off."
            if name == seen.local_name:
                cause = f"The router of {name} does not answer its monitor, so nothing is known about the other nodes."
            kind = "NodeRestarting" if self._is_planned([name]) else "NodeMissing"
            yield build_problem(kind, f"Node {name} is down", cause, seen.last_heard_s.get(name, 0), server=name)
        for name in set(seen.late) - set(seen.missing) - seen.stopped.keys():
            cause = f"{name} has not answered {seen.local_name} in time, so some of its problems may be unknown."
            yield build_problem("NodeUnhealthy", f"Node {name} is slow to answer", cause, server=name)
        reporting = {*(report.name for report in seen.jetstream), *seen.late}
        members = {replica.server for group in seen.groups if not group.stream for replica in group.replicas}
        for name, server in seen.servers.items():
            if server.router and server.router.has_jetstream and name in {seen.local_name, *members} - reporting:
                cause = f"The router of {name} is running, but its jetstream_node does not answer."
                kind = "NodeRestarting" if name in self._restarting else "NodeUnhealthy"
                yield build_problem(kind, f"JetStream is down on {name}", cause, server=name)

    def groups(self) -> Iterator[Problem]:
        lacking = list[GroupQuorum]()
        unknown = set(self._seen.late) - set(self._seen.missing)
        for group in self._seen.groups:
            name, unhealthy = (
                StreamName(group.account, group.stream),
                {each.server for each in group.replicas if each.problem},
            )
            if unhealthy & unknown:
                continue
            if not group.has_quorum and not group.is_electing:
                kind = "StreamQuorumLost" if group.stream else "MetaQuorumLost"
                absent = {each.server for each in group.replicas if each.problem == UNREACHABLE}
                kind = "NodeRestarting" if self._is_planned(absent or unhealthy) else kind
                yield build_problem(
                    kind, f"{format_title(name)} has no quorum", group.explain(), self._lost_s(group), stream=name
                )
            elif group.is_degraded and group.stream:
                lacking.append(group)
            if group.move_obstacle:
                title, cause = f"{format_title(name)} cannot finish its move", f"It is {group.move_obstacle}."
                yield build_problem("StreamMoveBlocked", title, cause, stream=name)
        if len(lacking) > DEGRADED_LISTED_MAX:
            unexamined = max(
                each.findings.degraded_total - len(each.findings.degraded) for each in self._seen.jetstream
            )
            title = f"{'About ' * bool(unexamined)}{len(lacking) + unexamined:,} streams lack a replica"
            cause = f"For example: {lacking[0].explain()}"
            yield build_problem("StreamUnderReplicated", title, cause, self._lost_s(lacking[0]))
            return
        for group in lacking:
            name = StreamName(group.account, group.stream)
            title = f"{format_title(name)} lacks a replica"
            yield build_problem("StreamUnderReplicated", title, group.explain(), self._lost_s(group), stream=name)

    def _lost_s(self, group: GroupQuorum) -> float:
        """Return when the last of a group's missing nodes was heard."""
        gone = (replica.server for replica in group.replicas if replica.server not in self._seen.servers)
        return max((self._seen.last_heard_s.get(name, 0) for name in gone), default=0)

    def versions(self) -> Iterator[Problem]:
        seen, names = self._seen, dict[str, list[str]]()
        if (local := seen.servers.get(seen.local_name)) is None:
            return
        cluster = {seen.local_name, *(route.name for route in local.statistics.routes)}
        routers = {name: each.router for name, each in seen.servers.items() if name in cluster and each.router}
        for name, router in routers.items():
            names.setdefault(router.version, []).append(name)
        # The upgrade's last restart is the latest moment at which either problem can have begun.
        started_s = max((role.started_s for each in routers.values() for role in each.processes), default=0)
        if len(names) > 1:
            cause = "; ".join(f"{version} runs on {', '.join(sorted(names[version]))}" for version in sorted(names))
            yield build_problem("MixedVersions", "The nodes run different versions", f"{cause}.", started_s)
        elif seen.jetstream and all(report.can_finalize for report in seen.jetstream):
            kept = seen.jetstream[0].store_format
            cause = f"The store keeps format {kept}, which allows a rollback but lacks newer features."
            yield build_problem("UpgradeNotFinalized", "The upgrade is not finalized", cause, started_s)

    def _departures(self) -> list[EdgeSite]:
        """Return the last disconnect of each leafnode that has left within a day, and is connected to no server now."""
        routers = [server.router for server in self._seen.servers.values() if server.router]
        departed = sorted(
            (each for router in routers for each in router.departed_leafnodes), key=lambda each: each.since_s
        )
        connected = {(key, leaf.account) for leaf in self._seen.leafnodes for key in (leaf.name, leaf.ip)}
        latest = {
            (each.label, each.account): each for each in departed if each.since_s > self._seen.now_s - DEPARTURE_S
        }
        return [each for key, each in latest.items() if key not in connected]

    def leafnodes(self) -> Iterator[Problem]:
        if self._seen.late:  # a leafnode may be connected there
            return
        for edge in self._departures():
            cause = f"Its connection from {edge.ip} in account {edge.account} ended ({edge.reason}). It is not back."
            title = f"Edge site {edge.label} is disconnected"
            yield build_problem(
                "LeafnodeMissing",
                title,
                cause,
                edge.since_s,
                stream=StreamName(edge.account, ""),
                leafnode=edge.label,
            )
        routers = [server.router for server in self._seen.servers.values() if server.router]
        known = {*(each.name for each in self._departures()), *(leaf.name for leaf in self._seen.leafnodes)}
        for name in {name for router in routers for name in router.expected_leafnodes} - known:
            title = f"Edge site {name} is not connected"
            cause = "It is enrolled or in expected_leafnodes, and has no connection to any server."
            if self._seen.may_hide_sites:
                title += " to a node that answers"
                cause = "It is enrolled or in expected_leafnodes. It may be connected to a node that does not answer."
            yield build_problem("LeafnodeMissing", title, cause, leafnode=name)

    def backups(self) -> Iterator[Problem]:
        """Every node of a meta group reports the same backups."""
        overdue = {each.account: each for report in self._seen.jetstream for each in report.backups if each.is_overdue}
        for account, backup in overdue.items():
            age = format_duration(backup.age_s)
            cause = (
                f"Its last good backup was {age} ago."
                if backup.has_backup
                else f"It has had streams for {age}, and no backup."
            )
            title = f"The backup of account {account} is overdue"
            yield build_problem("BackupOverdue", title, cause, stream=StreamName(account, ""))

    def links(self, name: str, router: RouterReport) -> Iterator[Problem]:
        if router.unreachable_routes and not self._seen.missing and not self._restarting:
            cause = f"{name} has no connection to {', '.join(router.unreachable_routes)}."
            yield build_problem("RouteDown", f"A route of {name} is down", cause, server=name)
        if router.leaf_remotes_connected < router.leaf_remotes:
            cause = f"{router.leaf_remotes_connected} of its {router.leaf_remotes} leafnode remotes are connected."
            cause += f" The last error was: {'; '.join(router.hub_errors)}." if router.hub_errors else ""
            yield build_problem("HubUnreachable", f"{name} cannot reach its hub", cause, server=name)
