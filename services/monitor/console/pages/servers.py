"""The first page, and the pages of servers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from services.monitor.console.pages import charts
from services.monitor.console.pages.context import Context, NotFoundError, server_cell, time_cell
from services.monitor.console.pages.drain import leader_tools
from services.monitor.console.pages.layout import (
    Action,
    Cell,
    Column,
    Facts,
    Page,
    Problems,
    Section,
    Table,
    Tools,
    Value,
    link,
)
from services.monitor.console.pages.streams import replica_table
from services.monitor.console.pages.topology import build_topology, server_tone
from services.monitor.formatting import format_bytes, format_count
from services.monitor.problems.harm_checks import NodeReports
from services.monitor.problems.observation import Server
from services.monitor.system.views import Leafz, Statistics
from services.shared.system.reports import JetStreamReport, Process
from services.shared.wire.times import SECOND_NS, rfc3339

OVERVIEW_SERVERS_MAX: Final = 12
_TRAIL: Final = (Cell("Servers", link("servers")),)
_COLUMNS: Final = (
    Column("Server", "name"),
    Column("State"),
    Column("Version"),
    Column("Connections", "connections", True),
    Column("Subscriptions", "subscriptions", True),
    Column("Slow consumers", "slow_consumers", True),
    Column("Memory", is_number=True),
    Column("Disk free", is_number=True),
    Column("Started"),
)


async def overview(context: Context) -> Page:
    """Show the problems, and then the state of the cluster."""
    seen, summary = context.seen, context.result.summary()
    leafz = await context.ask("LEAFZ", {}, Leafz)
    running, names = [each.statistics for each in seen.servers.values()], [*seen.missing, *sorted(seen.servers)]
    stored = sum(each.jetstream.stats.storage for each in running if each.jetstream)
    leafnodes = len({leaf.name for page in leafz.values() for leaf in page.leafs or ()})
    totals: dict[str, Value] = {
        "Servers running": Cell(f"{len(running)} of {len(names)}", link("servers")),
        "Connections": Cell(format_count(sum(each.connections for each in running)), link("connections")),
        "Subscriptions": format_count(sum(each.subscriptions for each in running)),
        "Leafnodes": Cell(format_count(leafnodes), link("leafnodes")),
        "Streams on disk": Cell(format_bytes(stored), link("storage")) if seen.jetstream else "",
        "Slow consumers": Cell(
            format_count(sum(each.slow_consumers for each in running)), link("closed", search="Slow Consumer")
        ),
    }
    note = f"There are {summary.omitted} more of the same kinds." if summary.omitted else ""
    rows = [_row(context, name) for name in names[:OVERVIEW_SERVERS_MAX]]
    more = Cell(f"All {len(names)} servers", link("servers")) if len(names) > len(rows) else None
    sections = [
        Problems(
            "Problems", context.link_problems(summary.problems), note if summary.problems else "Nothing is wrong."
        ),
        Facts("Totals", totals, is_large=True),
        *charts.build_charts(context, names, charts.MESSAGES),
        build_topology(context, leafz),
        Table("Servers", _COLUMNS, rows, "No server is responding.", more=more),
        *charts.build_charts(context, names, charts.BYTES, charts.STORAGE if seen.jetstream else charts.CONNECTIONS),
    ]
    return Page("Overview", sections)


async def servers(context: Context) -> Page:
    """List the servers, and the state of the meta group."""
    seen, sort = context.seen, context.parameters.sort
    names = list(filter(context.matches, [*seen.missing, *sorted(seen.servers)]))
    if sort in ("connections", "subscriptions", "slow_consumers"):
        statistics = {name: each.statistics for name, each in seen.servers.items()}
        names.sort(key=lambda name: -getattr(statistics.get(name, Statistics()), sort))
    rows = [_row(context, name) for name in context.page_of(names)]
    meta = [group for group in seen.groups if not group.stream and len(group.replicas) > 1]
    sections = [
        *context.problems(lambda problem: not (problem.server or problem.stream or problem.leafnode)),
        Table("Servers", _COLUMNS, rows, "No server matches.", context.paging(len(names), "name", sort=sort or "name")),
        *(replica_table("Meta group", group) for group in meta),
    ]
    move = Action("Move the meta leader", "Let another node lead the meta group?", {"action": "move_meta_leader"})
    return Page("Servers", [*sections, Tools("Actions", "", [move])] if meta else sections)


async def server(context: Context) -> Page:
    """Show one server, also one that is down."""
    name = context.parameters.server
    found, problems = context.seen.servers.get(name), context.problems(lambda problem: problem.server == name)
    history = charts.build_charts(context, [name], charts.MESSAGES, charts.CONNECTIONS, charts.CPU, charts.MEMORY)
    if found is None:
        if name not in context.seen.missing:
            raise NotFoundError(f"No server is named {name}.")
        return Page(f"Server {name}", [*problems, *history], _TRAIL)
    report, statistics = _report(context, name), found.statistics
    facts: dict[str, Value] = {
        "State": _state(context, name),
        "Version": _version(found),
        "Started": time_cell(statistics.start),
        "Connections": Cell(f"{statistics.connections:,}", link("connections", server=name)),
        "Closed connections": Cell("show", link("closed", server=name)),
        "Subscriptions": f"{statistics.subscriptions:,}",
        "Slow consumers": f"{statistics.slow_consumers:,}",
        "Refused logins": f"{found.router.login_failures.total:,}" if found.router else "",
        "Disk free": Cell(_free_space(report), link("storage", server=name)) if report else "",
        "WAL": format_bytes(report.disk.wal_bytes) if report else "",
        "Stored format": str(report.store_format) if report else "",
        "ID": found.ref.id,
    }
    sections: list[Section] = [*problems, Facts("State", facts)]
    if report is not None and len(report.reachable) > 1:
        facts["Is it safe to stop?"] = Cell("show", link("drain", server=name))
        sections.append(leader_tools(found.ref))
    return Page(f"Server {name}", [*sections, *history, *_tables(found, report)], _TRAIL)


def _tables(found: Server, report: JetStreamReport | None) -> list[Section]:
    peers: list[list[Value]] = [
        [server_cell(peer.name), format_count(peer.sent.msgs), format_count(peer.received.msgs)]
        for peer in sorted(found.statistics.sum_routes(), key=lambda peer: peer.name)
    ]
    roles = [
        [
            role.role,
            format_bytes(role.resident_bytes),
            f"{role.cpu_s:,.1f} s",
            str(role.open_fds),
            _time(role.started_s),
        ]
        for role in _roles(found, report)
    ]
    expiries = sorted(found.router.expiries if found.router else (), key=lambda expiry: expiry.time_s)[:20]
    credentials = [[expiry.name, expiry.kind.replace("_", " "), _time(expiry.time_s)] for expiry in expiries]
    usage = [Column(title, is_number=True) for title in ("Memory", "CPU time", "Descriptors")]
    traffic = [Column(title, is_number=True) for title in ("Messages sent", "Messages received")]
    tables = [
        Table("Routes", [Column("Server"), *traffic], peers, ""),
        Table("Roles", [Column("Role"), *usage, Column("Started")], roles, ""),
        Table("Certificates and JWTs", [Column("Name"), Column("Kind"), Column("Expires")], credentials, ""),
    ]
    return [table for table in tables if table.rows]


def _time(time_s: float) -> Value:
    return time_cell(rfc3339(int(min(max(time_s, 0), 1 << 37)) * SECOND_NS))


def _report(context: Context, name: str) -> JetStreamReport | None:
    return next((report for report in context.seen.jetstream if report.name == name), None)


def _roles(found: Server, report: JetStreamReport | None) -> Sequence[Process]:
    return NodeReports(found.ref.name, found.router, report).processes


def _version(found: Server) -> str:
    return found.router.version if found.router else "nats-server"


def _free_space(report: JetStreamReport | None) -> str:
    return f"{format_bytes(report.disk.free_bytes)} of {format_bytes(report.disk.total_bytes)}" if report else ""


def _state(context: Context, name: str) -> Cell:
    tone = server_tone(context, name)
    if name not in context.seen.servers:
        return Cell("down", tone="critical")
    return Cell("healthy" if tone == "ok" else "has a problem", tone=tone)


def _row(context: Context, name: str) -> list[Value]:
    row: list[Value] = [server_cell(name), _state(context, name)]
    if (found := context.seen.servers.get(name)) is None:
        return row
    statistics, report = found.statistics, _report(context, name)
    counts = map(format_count, (statistics.connections, statistics.subscriptions, statistics.slow_consumers))
    memory = sum(role.resident_bytes for role in _roles(found, report)) or statistics.mem
    return [*row, _version(found), *counts, format_bytes(memory), _free_space(report), time_cell(statistics.start)]
