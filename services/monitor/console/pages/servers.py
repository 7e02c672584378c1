"""The first page with its picture of the topology, and the pages of servers."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, Literal

from natsfleet.monitor.console.pages import charts
from natsfleet.monitor.console.pages.charts import card_width
from natsfleet.monitor.console.pages.context import Context, NotFoundError, server_cell, time_cell
from natsfleet.monitor.console.pages.drain import leader_tools
from natsfleet.monitor.console.pages.layout import (
    Action,
    Cell,
    Column,
    Facts,
    Node,
    Page,
    Problems,
    Section,
    Table,
    Tone,
    Tools,
    Topology,
    Value,
    link,
)
from natsfleet.monitor.console.pages.streams import replica_table
from natsfleet.monitor.console.pages.unknown import UNKNOWN
from natsfleet.monitor.problems.observation import Server
from natsfleet.monitor.system.client import ServerRef
from natsfleet.monitor.system.views import Leafz, Statistics
from natsfleet.shared.problems.formatting import format_bytes, format_count
from natsfleet.shared.problems.harm_checks import NodeReports
from natsfleet.shared.system.reports import JetStreamReport, Process
from natsfleet.shared.wire.times import SECOND_NS, rfc3339

SERVERS_MAX: Final = 16
ROW_HEIGHT: Final = 76
NODE_WIDTH: Final = 90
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


class _Picture:
    def __init__(self, width: int) -> None:
        self.width = width
        self.height = 0
        self.nodes: list[Node] = []
        self.positions: dict[tuple[str, str], int] = {}

    def _add(self, label: Cell, kind: Literal["server", "gateway", "leafnode"], x: float, y: float) -> None:
        self.positions[kind, label.text] = len(self.nodes)
        self.nodes.append(Node(label, kind, round(x), round(y)))

    def add_row(self, nodes: Sequence[tuple[Cell, Literal["gateway", "leafnode"]]], more: str) -> None:
        """Add as many nodes as fit side by side, and a link to the page `more` for the others."""
        if len(nodes) > (room := max(self.width // NODE_WIDTH, 2)):
            nodes = [*nodes[: room - 1], (Cell(f"{len(nodes) - room + 1} more", link(more)), nodes[-1][1])]
        for at, (label, kind) in enumerate(nodes):
            self._add(label, kind, self.width * (at + 0.5) / len(nodes), self.height + 22)
        self.height += ROW_HEIGHT if nodes else 0

    def add_ring(self, labels: Sequence[Cell]) -> None:
        count = len(labels)
        across, down = min(self.width / 2 - 50, 50 * count) * (count > 1), min(18 * count, 110) * (count > 2)
        # The offset puts two servers side by side, and leaves no server above or below another in a ring of three.
        angles = [2 * math.pi * at / count - math.pi / 2 + math.pi / 2 * (count == 2) for at in range(count)]
        for label, angle in zip(labels, angles, strict=True):
            self._add(
                label,
                "server",
                self.width / 2 + across * math.cos(angle),
                self.height + 22 + down * (1 + math.sin(angle)),
            )
        self.height = max((round(node.y) for node in self.nodes), default=0) + ROW_HEIGHT - 22


def build_topology(context: Context, leafz: Mapping[ServerRef, Leafz]) -> Topology:
    """Draw the local server's cluster. Other clusters and edge sites are one node each."""
    seen, picture = context.seen, _Picture(card_width(context))
    local = seen.servers.get(seen.local_name)
    routed = {route.name for route in local.statistics.routes} if local else set()
    gone = {problem.leafnode: problem.account for problem in context.result.problems if problem.leafnode}
    names = sorted({seen.local_name, *routed, *seen.absent} - {"", *gone})[:SERVERS_MAX]
    statistics = {name: seen.servers[name].statistics for name in names if name in seen.servers}
    leaves = [(ref.name, leaf) for ref, page in leafz.items() if ref.name in names for leaf in page.leafs or ()]
    accounts = {(leaf.is_spoke, leaf.name): leaf.account for _, leaf in leaves}
    gateways = sorted({gateway.name for each in statistics.values() for gateway in each.gateways})

    def leafnode(name: str, account: str, tone: Tone) -> tuple[Cell, Literal["gateway", "leafnode"]]:
        return Cell(name, link("leafnode", name=name, account=account), tone), "leafnode"

    above = [leafnode(name, account, "ok") for (is_hub, name), account in sorted(accounts.items()) if is_hub]
    picture.add_row(
        [*((Cell(name, link("gateway", name=name), "ok"), "gateway") for name in gateways), *above], "gateways"
    )
    picture.add_ring([Cell(name, link("server", server=name), _state(context, name).tone) for name in names])
    below = [
        leafnode(name, account, "ok")
        for (is_hub, name), account in sorted(accounts.items())
        if not is_hub and name not in gone
    ]
    picture.add_row([*(leafnode(name, account, "warning") for name, account in gone.items()), *below], "leafnodes")
    links = [(name, "leafnode", leaf.name) for name, leaf in leaves]
    for name, each in statistics.items():
        links += [(name, "server", route.name) for route in each.routes]
        links += [(name, "gateway", gateway.name) for gateway in each.gateways]
    at = picture.positions
    pairs = {(at["server", name], at[kind, other]) for name, kind, other in links if (kind, other) in at}
    return Topology("Topology", picture.width, picture.height, picture.nodes, sorted({(min(p), max(p)) for p in pairs}))


async def overview(context: Context) -> Page:
    """Show the problems, and then the state of the cluster."""
    seen = context.seen
    problems = context.result.problems
    leafz = await context.ask("LEAFZ", {}, Leafz)
    running, names = [each.statistics for each in seen.servers.values()], [*seen.absent, *sorted(seen.servers)]
    stored = sum(each.jetstream.stats.storage for each in running if each.jetstream)
    leafnodes = len({leaf.name for page in leafz.values() for leaf in page.leafs or ()})
    totals: dict[str, Value] = {
        "Servers running": Cell(f"{len(running)} of {len(names)}", link("servers")),
        "Connections": Cell(context.format_total(sum(each.connections for each in running)), link("connections")),
        "Subscriptions": context.format_total(sum(each.subscriptions for each in running)),
        "Leafnodes": Cell(context.format_total(leafnodes), link("leafnodes")),
        "Streams on disk": Cell(context.format_total(stored, format_bytes), link("storage")) if seen.jetstream else "",
        "Slow consumers": Cell(
            context.format_total(sum(each.slow_consumers for each in running)), link("closed", search="Slow Consumer")
        ),
    }
    note = "" if problems or context.silent else "Nothing is wrong."
    rows = [_row(context, name) for name in names[:OVERVIEW_SERVERS_MAX]]
    more = Cell(f"All {len(names)} servers", link("servers")) if len(names) > len(rows) else None
    topology = build_topology(context, leafz)
    sections = [
        Problems("Problems", context.link_problems(problems), note),
        Facts("Totals", totals, is_large=True),
        *charts.build_charts(context, names, charts.MESSAGES, height=max(topology.height, charts.HEIGHT)),
        topology,
        Table("Servers", _COLUMNS, rows, "No server is responding.", more=more),
        *charts.build_charts(context, names, charts.BYTES, charts.STORAGE if seen.jetstream else charts.CONNECTIONS),
    ]
    return Page("Overview", sections)


async def servers(context: Context) -> Page:
    """List the servers, and the state of the meta group."""
    seen, sort = context.seen, context.parameters.sort
    names = list(filter(context.matches, [*seen.absent, *sorted(seen.servers)]))
    if sort in ("connections", "subscriptions", "slow_consumers"):
        statistics = {name: each.statistics for name, each in seen.servers.items()}
        names.sort(key=lambda name: -getattr(statistics.get(name, Statistics()), sort))
    rows = [_row(context, name) for name in context.page_of(names)]
    meta = [group for group in seen.groups if not group.stream and len(group.replicas) > 1]
    causes = {"", *seen.absent}  # A server that is down explains the problems of the whole cluster.
    sections = [
        *context.problems(lambda problem: problem.server in causes and not (problem.stream or problem.leafnode)),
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
        if name not in {*context.seen.absent, *context.seen.missing}:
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
    traffic = [Column(title, is_number=True) for title in ("Messages to it", "Messages from it")]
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
    seen = context.seen
    if name in seen.missing:
        return Cell("down", tone="critical")
    if name not in seen.servers:
        return Cell(UNKNOWN, tone="warning")
    worst = next((problem for problem in context.result.problems if problem.server == name), None)
    if _lacks_quorum(context, name) and (worst is None or worst.severity != "critical"):
        # A node that is only slow to answer may still vote.
        is_certain = set(seen.late) <= set(seen.missing)
        return Cell("has no quorum", tone="critical") if is_certain else Cell(UNKNOWN, tone="warning")
    if worst is not None:
        return Cell("has a problem", tone=worst.severity)
    # The checks do not cover a nats-server.
    return Cell("healthy" if seen.servers[name].router else "running", tone="ok")


def _lacks_quorum(context: Context, name: str) -> bool:
    """Return whether the server is in a group without a quorum. That problem names the group, and no server."""
    stuck = [group for group in context.seen.groups if not group.has_quorum and not group.is_electing]
    return any(replica.server == name for group in stuck for replica in group.replicas)


def _row(context: Context, name: str) -> list[Value]:
    row: list[Value] = [server_cell(name), _state(context, name)]
    if (found := context.seen.servers.get(name)) is None:
        return row
    statistics, report = found.statistics, _report(context, name)
    counts = map(format_count, (statistics.connections, statistics.subscriptions, statistics.slow_consumers))
    memory = sum(role.resident_bytes for role in _roles(found, report)) or statistics.mem
    return [*row, _version(found), *counts, format_bytes(memory), _free_space(report), time_cell(statistics.start)]
