"""Decides what is a problem. The thresholds are those of the alerts, which also wait for a problem to last."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from services.monitor.cluster.quorum import UNREACHABLE, GroupQuorum
from services.monitor.formatting import format_bytes, format_duration
from services.monitor.problems.harm_checks import NodeReports, check_nodes
from services.monitor.problems.kinds import KINDS, Problem, build_problem
from services.monitor.problems.observation import Observation
from services.shared.system.reports import DepartedLeafnode, Expiry, JetStreamReport, RouterReport, StreamName
from services.shared.wire.times import SECOND_NS, rfc3339

DISK_LOW_SHARE: Final = 0.1
FORECAST_S: Final = 4 * 3600
FORECAST_BASIS_S: Final = 15 * 60
"""A forecast needs this much history."""
WAL_BYTES_MAX: Final = 2 << 30
LOGIN_FAILURES_MIN: Final = 10
RESTART_S: Final = 15 * 60
START_S: Final = 30
"""On release 1.0.0, a role that started this soon after its supervisor is taken not to have restarted."""
DEGRADED_LISTED_MAX: Final = 3

_INCIDENTS: Final = {
    "repaired": ("MessagesRepaired", "had damaged messages"),
    "lost": ("MessagesLost", "has lost messages"),
    "recovered": ("QuorumRecovered", "was recovered after losing its quorum"),
}
_CREDENTIALS: Final = {
    "account_jwt": "JWT of account",
    "operator_jwt": "JWT of operator",
    "leafnode_jwt": "leafnode JWT in",
}


def find_problems(seen: Observation) -> list[Problem]:
    """Return every problem, the worst first. One whose start is unknown has no `since`."""
    checks = _Checks(seen)
    found = [*checks.servers(), *checks.groups(), *checks.versions(), *checks.leafnodes(), *checks.credentials()]
    found += [*checks.backups(), *checks.domains()]
    routers = {name: server.router for name, server in seen.servers.items()}
    reports = {report.name: report for report in seen.jetstream}
    nodes = [NodeReports(name, routers.get(name), reports.get(name)) for name in {**routers, **reports}]
    found += check_nodes(nodes, seen.now_s)
    for name, server in seen.servers.items():
        found += checks.router(name, server.router) if server.router else ()
    for report in seen.jetstream:
        found += [*checks.disk(report), *checks.streams(report), *checks.repairs(report)]
    rank = {kind: at for at, kind in enumerate(KINDS)}
    return sorted(found, key=lambda problem: (rank[problem.kind], problem.since, problem.title))


def _title(name: StreamName) -> str:
    return f"Stream {name.account} > {name.stream}" if name.stream else "The meta group"


class _Checks:
    def __init__(self, seen: Observation) -> None:
        self._seen = seen
        self._restarting = seen.restarting

    def _problem(
        self,
        kind: str,
        title: str,
        cause: str,
        since_s: float = 0,
        *,
        server: str = "",
        stream: StreamName | None = None,
        leafnode: str = "",
    ) -> Problem:
        since_s = min(since_s, self._seen.now_s)
        return build_problem(kind, title, cause, since_s, server=server, stream=stream, leafnode=leafnode)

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
            yield self._problem(kind, f"Node {name} is down", cause, seen.last_heard_s.get(name, 0), server=name)
        for name in set(seen.late) - set(seen.missing) - seen.stopped.keys():
            cause = f"{name} has not answered {seen.local_name} in time, so some of its problems may be unknown."
            yield self._problem("NodeUnhealthy", f"Node {name} is slow to answer", cause, server=name)
        reporting = {*(report.name for report in seen.jetstream), *seen.late}
        members = {replica.server for group in seen.groups if not group.stream for replica in group.replicas}
        for name, server in seen.servers.items():
            if server.router and server.router.has_jetstream and name in {seen.local_name, *members} - reporting:
                cause = f"The router of {name} is running, but its jetstream_node does not answer."
                kind = "NodeRestarting" if name in self._restarting else "NodeUnhealthy"
                yield self._problem(kind, f"JetStream is down on {name}", cause, server=name)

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
                yield self._problem(
                    kind, f"{_title(name)} has no quorum", group.explain(), self._lost_s(group), stream=name
                )
            elif group.is_degraded and group.stream:
                lacking.append(group)
            if group.move_obstacle:
                title, cause = f"{_title(name)} cannot finish its move", f"It is {group.move_obstacle}."
                yield self._problem("StreamMoveBlocked", title, cause, stream=name)
        if len(lacking) > DEGRADED_LISTED_MAX:
            unexamined = max(
                each.findings.degraded_total - len(each.findings.degraded) for each in self._seen.jetstream
            )
            title = f"{'About ' * bool(unexamined)}{len(lacking) + unexamined:,} streams lack a replica"
            cause = f"For example: {lacking[0].explain()}"
            yield self._problem("StreamUnderReplicated", title, cause, self._lost_s(lacking[0]))
            return
        for group in lacking:
            name = StreamName(group.account, group.stream)
            title = f"{_title(name)} lacks a replica"
            yield self._problem("StreamUnderReplicated", title, group.explain(), self._lost_s(group), stream=name)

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
            yield self._problem("MixedVersions", "The nodes run different versions", f"{cause}.", started_s)
        elif seen.jetstream and all(report.can_finalize for report in seen.jetstream):
            kept = seen.jetstream[0].store_format
            cause = f"The store keeps format {kept}, which allows a rollback but lacks newer features."
            yield self._problem("UpgradeNotFinalized", "The upgrade is not finalized", cause, started_s)

    def _departures(self) -> list[DepartedLeafnode]:
        """Return the last disconnect of each leafnode that is connected to no server now."""
        routers = [server.router for server in self._seen.servers.values() if server.router]
        departed = sorted(
            (each for router in routers for each in router.departed_leafnodes), key=lambda each: each.since_s
        )
        connected = {(key, leaf.account) for leaf in self._seen.leafnodes for key in (leaf.name, leaf.ip)}
        latest = {(each.name or each.ip, each.account): each for each in departed}
        return [each for key, each in latest.items() if key not in connected]

    def leafnodes(self) -> Iterator[Problem]:
        if self._seen.late:  # a leafnode may be connected there
            return
        for edge in self._departures():
            cause = f"Its connection from {edge.ip} in account {edge.account} ended ({edge.reason}). It is not back."
            title = f"Edge site {edge.name or edge.ip} is disconnected"
            yield self._problem(
                "LeafnodeMissing",
                title,
                cause,
                edge.since_s,
                stream=StreamName(edge.account, ""),
                leafnode=edge.name or edge.ip,
            )
        routers = [server.router for server in self._seen.servers.values() if server.router]
        known = {*(each.name for each in self._departures()), *(leaf.name for leaf in self._seen.leafnodes)}
        for name in {name for router in routers for name in router.expected_leafnodes} - known:
            cause = "It is in `expected_leafnodes`, and has no connection to any server."
            yield self._problem("LeafnodeMissing", f"Edge site {name} is not connected", cause, leafnode=name)

    def domains(self) -> Iterator[Problem]:
        for name in (report.name for report in self._seen.jetstream if report.is_split):
            cause = (
                "It has streams of its own, although its hub, or a nats-server in its cluster, runs JetStream for the "
                "same domain. Clients on the two sides see different streams."
            )
            yield self._problem("DomainSplit", f"{name} runs a second JetStream in its domain", cause, server=name)

    def credentials(self) -> Iterator[Problem]:
        now_s, users = self._seen.now_s, dict[Expiry, list[str]]()
        for name, server in self._seen.servers.items():
            for expiry in server.router.expiries if server.router else ():
                if expiry.warning_s < now_s:
                    users.setdefault(expiry, []).append(name)
        for expiry, names in users.items():
            date = rfc3339(int(max(expiry.time_s, 0)) * SECOND_NS)
            state = "has expired" if expiry.time_s < now_s else f"expires in {format_duration(expiry.time_s - now_s)}"
            kind = _CREDENTIALS.get(expiry.kind, expiry.kind)
            cause = f"The {kind} {expiry.name} on {', '.join(names)} is valid until {date}."
            title = f"A {'certificate' if expiry.kind == 'certificate' else 'JWT'} {state}"
            yield self._problem("CredentialExpiring", title, cause, expiry.warning_s, server=names[0])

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
            yield self._problem("BackupOverdue", title, cause, stream=StreamName(account, ""))

    def router(self, name: str, router: RouterReport) -> Iterator[Problem]:
        if router.unreachable_routes and not self._seen.missing and not self._restarting:
            cause = f"{name} has no connection to {', '.join(router.unreachable_routes)}."
            yield self._problem("RouteDown", f"A route of {name} is down", cause, server=name)
        if router.leaf_remotes_connected < router.leaf_remotes:
            cause = f"{router.leaf_remotes_connected} of its {router.leaf_remotes} leafnode remotes are connected."
            cause += f" The last error was: {'; '.join(router.hub_errors)}." if router.hub_errors else ""
            yield self._problem("HubUnreachable", f"{name} cannot reach its hub", cause, server=name)
        if router.certificate_error:
            title = f"{name} has rejected changed certificate files"
            yield self._problem("CertificateRejected", title, f"{router.certificate_error}.", server=name)
        if (logins := router.login_failures).recent >= LOGIN_FAILURES_MIN:
            cause = f"{name} refused {logins.recent:,} logins in the last five minutes, most recently from {logins.last_ip}."
            yield self._problem("LoginsFailing", f"Logins are failing on {name}", cause, logins.since_s, server=name)
        for role in router.processes:
            if role.started_s > max(router.forked_s or router.started_s + START_S, self._seen.now_s - RESTART_S):
                title, cause = (
                    f"The {role.role} of {name} has restarted",
                    "It exited, and the supervisor started it again.",
                )
                yield self._problem("RoleRestarted", title, cause, role.started_s, server=name)

    def disk(self, report: JetStreamReport) -> Iterator[Problem]:
        name, disk, growth = report.name, report.disk, self._seen.growth.get(report.name, 0)
        free = f"{format_bytes(disk.free_bytes)} of {format_bytes(disk.total_bytes)} are free"
        if report.storage_error:
            yield self._problem(
                "DiskFull", f"{name} cannot store messages", f"{report.storage_error}; {free}.", server=name
            )
        elif disk.free_bytes < disk.total_bytes * DISK_LOW_SHARE:
            yield self._problem("DiskLow", f"The disk of {name} is nearly full", f"Only {free}.", server=name)
        if disk.total_bytes and growth > 0 and 0 <= disk.free_bytes < growth * FORECAST_S:
            title = f"The disk of {name} will be full in {format_duration(disk.free_bytes / growth)}"
            cause = f"Its streams grow by {format_bytes(growth * 3600)} an hour, and {free}."
            yield self._problem("DiskFillingUp", title, cause, server=name)
        if disk.wal_bytes > WAL_BYTES_MAX:
            cause = f"It has {format_bytes(disk.wal_bytes)}, because checkpoints fail or are too slow."
            yield self._problem("WalLarge", f"The WAL of {name} is large", cause, server=name)

    def streams(self, report: JetStreamReport) -> Iterator[Problem]:
        for stuck in report.findings.stuck_letters:
            cause = f"{stuck.pending:,} dead letter(s) cannot be stored in {stuck.target}: {stuck.error}."
            title = f"{_title(stuck.stream)} has stuck dead letters"
            yield self._problem("DeadLettersStuck", title, cause, stuck.since_s, stream=stuck.stream)
        for silent in report.findings.silent_sources:
            title = f"{_title(silent.stream)} receives nothing from {silent.origin}"
            cause = f"Its mirror or source reports: {silent.problem}."
            yield self._problem("SourceSilent", title, cause, silent.since_s, stream=silent.stream)

    def repairs(self, report: JetStreamReport) -> Iterator[Problem]:
        node, findings = report.name, report.findings
        for name in findings.damaged:
            title, cause = (
                f"{_title(name)} is damaged on {node}",
                "It has messages that it can neither read nor repair.",
            )
            yield self._problem("ReplicaDamaged", title, cause, server=node, stream=name)
        for incident in {
            (each.kind, each.stream): each for each in findings.incidents if each.kind in _INCIDENTS
        }.values():
            kind, state = _INCIDENTS[incident.kind]
            title, cause = f"{_title(incident.stream)} {state}", f"On {node}, {incident.text}."
            yield self._problem(kind, title, cause, incident.time_s, server=node, stream=incident.stream)
        if findings.quarantined:
            cause = f"The quarantine directory of its store has {findings.quarantined} entries with damaged data."
            yield self._problem("ReplicaQuarantined", f"{node} has files in quarantine", cause, server=node)
