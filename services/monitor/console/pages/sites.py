"""The page of all edge sites, and the sections that show the state of one."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from natsfleet.monitor.console.pages.context import Context, time_cell
from natsfleet.monitor.console.pages.layout import (
    Action,
    Cell,
    Column,
    Facts,
    Field,
    Page,
    Section,
    Table,
    Tone,
    Value,
    link,
)
from natsfleet.monitor.console.pages.unknown import UNKNOWN, format_exact, format_total
from natsfleet.monitor.system.client import ServerRef
from natsfleet.shared.problems.formatting import format_bytes, format_count, format_duration
from natsfleet.shared.problems.kinds import KINDS
from natsfleet.shared.problems.site_checks import (
    WARNING_SHARE,
    AgedBacklog,
    Trouble,
    age_backlogs,
    find_duplicated,
    merge_sites,
    rate_site,
)
from natsfleet.shared.system.reports import EdgeSite, RouterReport, SiteProblem, SiteStatus
from natsfleet.shared.wire.times import SECOND_NS, rfc3339

_STATES: Final[Mapping[Trouble, Cell]] = {
    Trouble.EXPIRING: Cell("messages near max_age", tone="critical"),
    Trouble.DISCONNECTED: Cell("disconnected", tone="warning"),
    Trouble.DUPLICATED: Cell("duplicate name", tone="warning"),
    Trouble.DISK_LOW: Cell("disk nearly full", tone="warning"),
    Trouble.UNHEALTHY: Cell("has problems", tone="warning"),
    Trouble.NONE: Cell("connected", tone="ok"),
}
_COLUMNS: Final = (
    Column("Site", "name"),
    Column("State", "state"),
    Column("Since"),
    Column("Account"),
    Column("Version"),
    Column("Disk free", is_number=True),
    Column("Unsent", is_number=True),
    Column("Oldest unsent", is_number=True),
    Column("Problems", is_number=True),
    Column("Settings"),
)
_INVITED: Final = "it has not joined yet"
"""The reason for which an invited site is not connected."""
_EXPECTED: Final = "it is expected, and no server has a connection to it"
_UNHEARD: Final = "it may be connected to a server that does not answer"
"""No server that answers has a connection to such a site, or has seen it leave."""


class _Rated(NamedTuple):
    site: EdgeSite
    trouble: Trouble
    backlogs: list[AgedBacklog]


def _list_routers(context: Context) -> list[RouterReport]:
    return [server.router for server in context.seen.servers.values() if server.router]


def _list_sites(context: Context) -> list[EdgeSite]:
    """Return each site once. The hub's nodes learn at different times that an invited one has joined."""
    routers = _list_routers(context)
    known = merge_sites(routers)
    names = {site.name for site in known}
    expected = {name for router in routers for name in router.expected_leafnodes} - names
    invited = {each.name: each for router in routers for each in router.invited_leafnodes if each.name not in names}
    reason = _UNHEARD if context.seen.may_hide_sites else _EXPECTED
    known += [EdgeSite(name, "", "", reason, 0) for name in expected - invited.keys()]
    known += [EdgeSite(each.name, each.account, "", _INVITED, each.since_s) for each in invited.values()]
    return known


def _find_site(context: Context, *, name: str, account: str) -> EdgeSite | None:
    """The account of a site that is only expected is unknown, so its name alone finds it."""
    context.note_absent()
    for site in _list_sites(context):
        if site.label == name and site.account in ("", account):
            return site
    return None


def describe_absent_sites(context: Context, account: str) -> dict[str, Cell]:
    """Return, by name, the state of each of an account's sites that is not listed as connected."""
    accounts = (account,) if context.is_tenant else (account, "")
    states = dict[str, Cell]()
    for site in _list_sites(context):
        if site.is_connected or site.account not in accounts or site.reason == _INVITED:
            continue
        if site.reason == _UNHEARD:
            states[site.label] = Cell(f"the state of site {site.label} is {UNKNOWN}", tone="warning")
        else:
            states[site.label] = Cell(f"site {site.label} is disconnected", tone="warning")
    return states


def _rate(context: Context, known: Iterable[EdgeSite]) -> list[_Rated]:
    duplicated, now_s = find_duplicated(_list_routers(context)), context.seen.now_s
    rated = list[_Rated]()
    for site in known:
        trouble = Trouble.NONE if site.reason == _INVITED else rate_site(site, now_s, duplicated=duplicated)
        rated.append(_Rated(site, trouble, age_backlogs(site, now_s)))
    return rated


def _rank(rated: _Rated) -> tuple[float, ...]:
    """Among equals, the site whose messages expire first is the worst, and then the one with the fullest disk."""
    status = rated.site.status
    free = status.disk_free_bytes / status.disk_total_bytes if status and status.disk_total_bytes else 1
    share = rated.backlogs[0].share if rated.backlogs else 0
    return -rated.trouble, -share, round(free, 2) if rated.trouble else 0


def _time(time_s: float) -> Value:
    return time_cell(rfc3339(int(time_s) * SECOND_NS)) if time_s > 0 else ""


def _state(rated: _Rated) -> Cell:
    if rated.site.reason == _INVITED:
        return Cell("invited")
    if rated.site.reason == _UNHEARD:
        return Cell(UNKNOWN, tone="warning")
    state = _STATES[rated.trouble]
    is_hidden = rated.trouble == Trouble.EXPIRING and not rated.site.is_connected
    return Cell(f"disconnected, {state.text}", tone=state.tone) if is_hidden else state


def _disk(site: EdgeSite, status: SiteStatus) -> Value:
    if not status.disk_total_bytes:
        return ""
    if not site.is_connected:
        return UNKNOWN
    text = f"{format_bytes(status.disk_free_bytes)} of {format_bytes(status.disk_total_bytes)}"
    return Cell(text, tone="warning" if status.is_disk_low else "")


def _unsent(site: EdgeSite, count: int) -> str:
    return format_total(count, is_complete=site.is_counted, formatter=format_exact)


def _sum_unsent(context: Context, known: Iterable[EdgeSite]) -> str:
    joined = [site for site in known if site.reason != _INVITED]
    reported = sum(site.status.unsent for site in joined if site.status)
    return format_total(reported, is_complete=not context.silent and all(site.is_counted for site in joined))


def _count_disconnected(known: Iterable[EdgeSite]) -> str:
    reasons = [site.reason for site in known if not site.is_connected and site.reason != _INVITED]
    unheard = reasons.count(_UNHEARD)
    return format_total(len(reasons) - unheard, is_complete=not unheard, formatter=format_exact)


def _age(site: EdgeSite, aged: AgedBacklog) -> Value:
    if not aged.age_s:
        return ""
    text = f"{'' if site.is_connected else 'up to '}{format_duration(aged.age_s)}"
    text += f" of {format_duration(aged.backlog.max_age_s)}" if aged.backlog.max_age_s else ""
    tone: Tone = "critical" if aged.share >= WARNING_SHARE else ""
    return Cell(text, tone=tone)


def _row(context: Context, rated: _Rated) -> list[Value]:
    site, status = rated.site, rated.site.status
    figures: list[Value] = ["", "" if site.reason == _INVITED else UNKNOWN, "", ""]
    if status is not None:
        age = _age(site, rated.backlogs[0]) if rated.backlogs else ""
        problems = format_count(status.problems_total) if site.is_connected else UNKNOWN
        figures = [_disk(site, status), _unsent(site, status.unsent), age, problems]
    return [
        Cell(site.label, link("leafnode", name=site.label, account=site.account)),
        _state(rated),
        _time(site.since_s),
        context.account_cell(site.account) if site.account else "",
        site.version,
        *figures,
        site.settings,
    ]


async def sites(context: Context) -> Page:
    context.note_absent()
    known = _list_sites(context)
    rated = _rate(context, known)
    totals: dict[str, Value] = {
        "Sites": context.format_total(len(rated), format_exact),
        "Disconnected": _count_disconnected(known),
        "Near max_age": context.format_total(sum(each.trouble == Trouble.EXPIRING for each in rated), format_exact),
        "Unsent messages": _sum_unsent(context, known),
    }
    found = [
        each
        for each in rated
        if context.matches(
            each.site.label,
            context.account_name(each.site.account),
            each.site.version,
            _state(each).text,
            each.site.settings,
        )
    ]
    order = "name" if context.parameters.sort == "name" else "state"
    found.sort(key=lambda each: (_rank(each) if order == "state" else (), each.site.label, each.site.account))
    rows = [_row(context, each) for each in context.page_of(found)]
    paging = context.paging(len(found), "name, state, account, version or settings", sort=order)
    table = Table("Edge sites", _COLUMNS, rows, context.describe_empty(), paging)
    return Page("Sites", [Facts("Totals", totals, is_large=True), table])


def describe_site(context: Context, *, name: str, account: str) -> list[Section]:
    """Return the sections about a site's state, or none if no server knows it as a site."""
    if (site := _find_site(context, name=name, account=account)) is None:
        return []
    (rated,), status = _rate(context, [site]), site.status
    if site.reason == _INVITED:
        return [Facts("Site", {"State": _state(rated), "Added": _time(site.since_s)})]
    if site.reason in (_EXPECTED, _UNHEARD):
        return [Facts("Site", {"State": _state(rated), "Reason": site.reason, "Unsent messages": UNKNOWN})]
    facts: dict[str, Value] = {
        "State": _state(rated),
        "Connected" if site.is_connected else "Disconnected": _time(site.since_s),
        "Reason": site.reason,
        "Version": site.version,
        "Settings": site.settings,
        "Last status": _time(site.reported_s) if status else "none; nats-server and earlier releases send none",
    }
    if status is None:
        return [Facts("Site", facts | {"Unsent messages": UNKNOWN})]
    facts |= {"Disk free": _disk(site, status), "Unsent messages": _unsent(site, status.unsent)}
    columns = [Column(title, is_number=title != "Stream") for title in ("Stream", "Unsent", "Oldest unsent", "max_age")]
    backlogs: list[list[Value]] = [
        [
            each.backlog.stream,
            _unsent(site, each.backlog.unsent),
            _age(site, each),
            format_duration(each.backlog.max_age_s) if each.backlog.max_age_s else "unlimited",
        ]
        for each in rated.backlogs
    ]
    problems: list[list[Value]] = [[_kind(each), each.title] for each in status.problems]
    more = status.problems_total - len(problems)
    problems += [["", f"The site's own console has {more:,} more."]] if more > 0 else []
    none = "The site reports none." if site.is_connected else "This is unknown. The site's last status had none."
    return [
        Facts("Site", facts),
        Table("Streams that the hub reads", columns, backlogs, none),
        Table("Problems at the site", [Column("Kind"), Column("Problem")], problems, none),
    ]


def list_log_actions(context: Context, hub: ServerRef, *, name: str, account: str) -> list[Action]:
    """Return the button that shows a site's log, if the site can send it."""
    site = _find_site(context, name=name, account=account)
    if site is None or not site.takes_settings:
        return []
    request: dict[str, str | int] = {"action": "site_log", "server_id": hub.id, "site": name}
    return [
        Action("Show the log", f"Show the log of {name}", request, [Field("lines", "Lines", "100", syntax="count")])
    ]


def _kind(problem: SiteProblem) -> Value:
    kind = KINDS.get(problem.kind)
    return Cell(problem.kind, link("runbook", name=problem.kind), kind.severity) if kind else problem.kind
