"""The checks of one node whose alerts have metrics of their own. The thresholds are those of the alerts."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from typing import Final

from natsfleet.shared.problems.formatting import format_bytes, format_duration
from natsfleet.shared.problems.kinds import Problem, build_problem
from natsfleet.shared.system.reports import DISK_LOW_SHARE, Expiry, JetStreamReport, RouterReport, StreamName
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.times import SECOND_NS, rfc3339

FORECAST_S: Final = 4 * 3600
WAL_BYTES_MAX: Final = 2 << 30
LOGIN_FAILURES_MIN: Final = 10
RESTART_S: Final = 15 * 60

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


def format_title(name: StreamName) -> str:
    return f"Stream {name.account} > {name.stream}" if name.stream else "The meta group"


def check_credentials(routers: Mapping[str, RouterReport], now_s: float) -> Iterator[Problem]:
    users = dict[Expiry, list[str]]()
    for name, router in routers.items():
        for expiry in router.expiries:
            if expiry.warning_s < now_s:
                users.setdefault(expiry, []).append(name)
    for expiry, names in users.items():
        date = rfc3339(int(max(expiry.time_s, 0)) * SECOND_NS)
        state = "has expired" if expiry.time_s < now_s else f"expires in {format_duration(expiry.time_s - now_s)}"
        kind = _CREDENTIALS.get(expiry.kind, expiry.kind)
        cause = f"The {kind} {expiry.name} on {', '.join(names)} is valid until {date}."
        title = f"A {'certificate' if expiry.kind == 'certificate' else 'JWT'} {state}"
        yield build_problem("CredentialExpiring", title, cause, expiry.warning_s, server=names[0])


def check_router(name: str, router: RouterReport, now_s: float) -> Iterator[Problem]:
    if router.certificate_error:
        title = f"{name} has rejected changed certificate files"
        yield build_problem("CertificateRejected", title, f"{router.certificate_error}.", server=name)
    if (logins := router.login_failures).recent >= LOGIN_FAILURES_MIN:
        cause = (
            f"{name} refused {logins.recent:,} logins in the last five minutes, most recently from {logins.last_ip}."
        )
        yield build_problem("LoginsFailing", f"Logins are failing on {name}", cause, logins.since_s, server=name)
    for role in router.processes:
        if role.started_s > max(router.forked_s, now_s - RESTART_S):
            title, cause = (
                f"The {role.role} of {name} has restarted",
                "It exited, and the supervisor started it again.",
            )
            yield build_problem("RoleRestarted", title, cause, role.started_s, server=name)


def check_jetstream(report: JetStreamReport, *, sites: Container[str], growth: float = 0) -> Iterator[Problem]:
    """`sites` are those that should be connected. `growth` is how many bytes the node's streams gain per second."""
    yield from _check_disk(report, growth)
    yield from _check_streams(report, sites)
    yield from _check_repairs(report)
    if report.is_split:
        cause = (
            "It has streams of its own, although its hub, or a nats-server in its cluster, runs JetStream for the "
            "same domain. Clients on the two sides see different streams."
        )
        yield build_problem(
            "DomainSplit", f"{report.name} runs a second JetStream in its domain", cause, server=report.name
        )


def _check_disk(report: JetStreamReport, growth: float) -> Iterator[Problem]:
    name, disk = report.name, report.disk
    free = f"{format_bytes(disk.free_bytes)} of {format_bytes(disk.total_bytes)} are free"
    if report.storage_error:
        yield build_problem(
            "DiskFull", f"{name} cannot store messages", f"{report.storage_error}; {free}.", server=name
        )
    elif disk.free_bytes < disk.total_bytes * DISK_LOW_SHARE:
        yield build_problem("DiskLow", f"The disk of {name} is nearly full", f"Only {free}.", server=name)
    if disk.total_bytes and growth > 0 and 0 <= disk.free_bytes < growth * FORECAST_S:
        title = f"The disk of {name} will be full in {format_duration(disk.free_bytes / growth)}"
        cause = f"Its streams grow by {format_bytes(growth * 3600)} an hour, and {free}."
        yield build_problem("DiskFillingUp", title, cause, server=name)
    if disk.wal_bytes > WAL_BYTES_MAX:
        cause = f"It has {format_bytes(disk.wal_bytes)}, because checkpoints fail or are too slow."
        yield build_problem("WalLarge", f"The WAL of {name} is large", cause, server=name)


def _check_streams(report: JetStreamReport, sites: Container[str]) -> Iterator[Problem]:
    for stuck in report.findings.stuck_letters:
        cause = f"{counted(stuck.pending, 'dead letter')} cannot be stored in {stuck.target}: {stuck.error}."
        title = f"{format_title(stuck.stream)} has stuck dead letters"
        yield build_problem("DeadLettersStuck", title, cause, stuck.since_s, stream=stuck.stream)
    for silent in report.findings.silent_sources:
        if silent.site and silent.site not in sites:  # it has not joined yet, or has been revoked
            continue
        title = f"{format_title(silent.stream)} receives nothing from {silent.origin}"
        cause = f"Its mirror or source reports: {silent.problem}."
        yield build_problem("SourceSilent", title, cause, silent.since_s, stream=silent.stream)


def _check_repairs(report: JetStreamReport) -> Iterator[Problem]:
    node, findings = report.name, report.findings
    for name in findings.damaged:
        title, cause = (
            f"{format_title(name)} is damaged on {node}",
            "It has messages that it can neither read nor repair.",
        )
        yield build_problem("ReplicaDamaged", title, cause, server=node, stream=name)
    for incident in {(each.kind, each.stream): each for each in findings.incidents if each.kind in _INCIDENTS}.values():
        kind, state = _INCIDENTS[incident.kind]
        title, cause = f"{format_title(incident.stream)} {state}", f"On {node}, {incident.text}."
        yield build_problem(kind, title, cause, incident.time_s, server=node, stream=incident.stream)
    if findings.quarantined:
        entries = counted(findings.quarantined, "entry", "entries")
        cause = f"The quarantine directory of its store has {entries} with damaged data."
        yield build_problem("ReplicaQuarantined", f"{node} has files in quarantine", cause, server=node)
