"""The checks that need only the reports of one node, so that its metrics can have the same verdicts.

See `docs/design/operations.md#problems`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from natsfleet.shared.problems.causes import RULES, Rule
from natsfleet.shared.problems.formatting import format_bytes, format_duration
from natsfleet.shared.problems.kinds import Problem, build_problem
from natsfleet.shared.problems.stall import explain_stall
from natsfleet.shared.system.reports import Harm, JetStreamReport, LimitUse, Process, RouterReport, StreamName

_RULES: Final[Mapping[str, Rule]] = {str(cause): rule for cause, rule in RULES.items()}
_CONCERNS: Final = {
    "stalled": ("ConsumerStalled", "is stalled"),
    "near_retention": ("ConsumerNearRetention", "is about to lose messages to retention"),
    "behind": ("ConsumerBehind", "is behind"),
    "redelivering": ("ConsumerRedelivering", "keeps redelivering its messages"),
}
_SIZE_LIMITS: Final = (
    "max_bytes",
    "max_file",
    "max_memory",
    "max_file_store",
    "max_memory_store",
    "memory_budget",
    "max_tiered",
)


class NodeReports(NamedTuple):
    """Either report is None if its role has not answered."""

    name: str
    router: RouterReport | None
    jetstream: JetStreamReport | None

    @property
    def processes(self) -> list[Process]:
        """One for each role. A jetstream_node that was started separately reports its own."""
        own = [self.jetstream.process] if self.jetstream and self.jetstream.process else []
        return list({each.role: each for each in [*(self.router.processes if self.router else ()), *own]}.values())

    @property
    def harms(self) -> list[Harm]:
        return [harm for report in (self.router, self.jetstream) if report for harm in report.harms]

    @property
    def near_limits(self) -> list[LimitUse]:
        reports = self.router, self.jetstream and self.jetstream.findings, self.jetstream and self.jetstream.tiers
        return [use for report in reports if report for use in report.near_limits]


class _Object(NamedTuple):
    """What a problem is about. Only one that belongs to no account has a server."""

    server: str
    account: str = ""
    stream: str = ""
    consumer: str = ""

    @property
    def title(self) -> str:
        names = [name for name in self[1:] if name]
        return f"{('Node', 'Account', 'Stream', 'Consumer')[len(names)]} {' > '.join(names) or self.server}"


def check_nodes(nodes: Sequence[NodeReports], now_s: float) -> Iterator[Problem]:
    """Yield the problems of these nodes. Those that several of them report are merged."""
    yield from _check_harms(nodes, now_s)
    yield from _check_limits(nodes)
    yield from _check_leafnode_names(nodes)
    yield from _check_declarations(nodes)
    if hubs := [node.router for node in nodes if node.router and node.router.has_sites]:
        from natsfleet.shared.problems.site_checks import check_sites  # Lazy import: only a hub needs it.

        yield from check_sites(hubs, now_s)
    if tiered := [node.jetstream for node in nodes if node.jetstream and node.jetstream.tiers.tiers]:
        from natsfleet.shared.problems.tier_checks import check_tiers  # Lazy import: few nodes have tiers.

        yield from check_tiers(tiered, now_s)
    for node in nodes:
        yield from _check_router(node.name, node.router) if node.router else ()
        yield from _check_consumers(node.jetstream) if node.jetstream else ()
        if node.jetstream and (clock := node.jetstream.findings.clock):
            yield _build("ClockWrong", _Object(node.name), "has a doubtful clock", f"On {node.name}, {clock}.")


def _build(kind: str, about: _Object, title: str, cause: str, *, reason: str = "", since_s: float = 0) -> Problem:
    stream, title = StreamName(about.account, about.stream), f"{about.title} {title}"
    return build_problem(
        kind, title, cause, since_s, reason=reason, server=about.server, stream=stream, consumer=about.consumer
    )


def _check_harms(nodes: Iterable[NodeReports], now_s: float) -> Iterator[Problem]:
    found: dict[tuple[str, _Object], list[Harm]] = {}
    for node in nodes:
        for harm in node.harms:
            if (rule := _RULES.get(harm.cause)) and rule.applies_to(harm):
                about = _Object("" if harm.account else node.name, harm.account, harm.stream, harm.consumer)
                found.setdefault((harm.cause, about), []).append(harm)
    for (reason, about), harms in found.items():
        rule, last = _RULES[reason], max(harms, key=lambda harm: harm.last_s)
        cause = f"{rule.text}: {sum(harm.recent for harm in harms):,} in the last five minutes, "
        cause += f"most recently {format_duration(max(now_s - last.last_s, 0))} ago."
        cause += f" For example: {last.detail}." if last.detail else ""
        since_s = min(now_s, *(harm.since_s for harm in harms))
        yield _build(rule.kind, about, rule.title, cause, reason=reason, since_s=since_s)


def _check_limits(nodes: Iterable[NodeReports]) -> Iterator[Problem]:
    uses = {
        (use.limit, _Object("" if use.account else node.name, use.account, use.stream)): use
        for node in nodes
        for use in node.near_limits
    }
    for (limit, about), use in uses.items():
        used, most = (format_bytes(each) if limit in _SIZE_LIMITS else f"{each:,}" for each in (use.used, use.max))
        title = f"{'is near' if use.used < use.max else 'has reached'} its {limit}"
        yield _build("LimitNear", about, title, f"It uses {used} of {most}.", reason=limit)


def _check_leafnode_names(nodes: Iterable[NodeReports]) -> Iterator[Problem]:
    reported = (each for node in nodes if node.router for each in node.router.duplicate_leafnodes)
    for (account, name), duplicate in {(each.account, each.name): each for each in reported}.items():
        cause = (
            f"Two running servers, at {' and '.join(duplicate.ips)}, connect to account {account} under that name. "
            "They replace each other at one node of the hub, and may both answer for one domain at different nodes."
        )
        title, stream = f"Two edge sites are named {name}", StreamName(account, "")
        yield build_problem(
            "LeafnodeDuplicated", title, cause, duplicate.since_s, reason=name, stream=stream, leafnode=name
        )


def _check_declarations(nodes: Iterable[NodeReports]) -> Iterator[Problem]:
    reports = (report for node in nodes for report in (node.router, node.jetstream) if report)
    unapplied = {each.stream: each for report in reports for each in report.unapplied}
    for name, each in unapplied.items():
        about = _Object("", name.account, name.stream)
        yield _build("DeclarationNotApplied", about, "is not as declared", f"{each.reason}.", since_s=each.since_s)


def _check_router(name: str, router: RouterReport) -> Iterator[Problem]:
    if router.reload_error:
        cause = f"It still runs with its earlier configuration, because {router.reload_error}."
        yield _build("ReloadRejected", _Object(name), "has rejected a reload", cause)
    for cluster in router.missing_gateways:
        cause = f"{name} has a gateway to {cluster} in its configuration, and no connection to any server there."
        yield _build("GatewayDown", _Object(name), f"cannot reach the cluster {cluster}", cause, reason=cluster)
    for issuer in router.unreachable_issuers:
        effect = "Tokens that a new key signs cannot log in" if issuer.keys else "None of its tokens can log in"
        title, cause = f"cannot get the keys of the issuer {issuer.url}", f"{effect}. The error is: {issuer.error}."
        yield _build("IssuerUnreachable", _Object(name), title, cause, since_s=issuer.since_s, reason=issuer.url)


def _check_consumers(report: JetStreamReport) -> Iterator[Problem]:
    for each in (*report.findings.stalled, *report.findings.lagging):
        kind, title = (
            _CONCERNS.get(each.status.trend.concern or "" if each.status.trend else "") or _CONCERNS["stalled"]
        )
        about = _Object("", each.stream.account, each.stream.stream, each.status.name)
        yield _build(kind, about, title, explain_stall(each.status), since_s=each.since_s)
