"""The pages of leafnodes and gateways."""

from __future__ import annotations

from typing import Final, NamedTuple

from natsfleet.monitor.console.pages import charts
from natsfleet.monitor.console.pages.connections import close_action, round_trip, subject_list, traffic_facts
from natsfleet.monitor.console.pages.context import Context, NotFoundError, server_cell, time_cell
from natsfleet.monitor.console.pages.layout import Cell, Chart, Column, Facts, Page, Section, Table, Tools, Value, link
from natsfleet.monitor.console.pages.sites import describe_site, list_log_actions
from natsfleet.monitor.console.trends.followed import Target
from natsfleet.monitor.system.views import Connection, Gatewayz, Leafz, Peer
from natsfleet.shared.problems.formatting import format_count

_TRAFFIC: Final = (
    Column("Address"),
    Column("Round trip", is_number=True),
    Column("Subscriptions", "subscriptions", True),
    Column("Messages from", "in_msgs", True),
    Column("Messages to", "out_msgs", True),
)


class _GatewayConnection(NamedTuple):
    name: str
    server: str
    direction: str
    connection: Connection


def _traffic(peer: Peer) -> list[Value]:
    return [
        peer.address,
        round_trip(peer),
        f"{peer.subscriptions:,}",
        format_count(peer.in_msgs),
        format_count(peer.out_msgs),
    ]


def _order(context: Context) -> str:
    return next((column.sort for column in _TRAFFIC if column.sort and column.sort == context.parameters.sort), "name")


def _rank(peer: Peer, order: str) -> int:
    return 0 if order == "name" else -int(getattr(peer, order))


async def leafnodes(context: Context) -> Page:
    pages, order = await context.ask("LEAFZ", {"account": context.parameters.account}, Leafz), _order(context)
    leaves = [(ref.name, leaf) for ref, page in pages.items() for leaf in page.leafs or ()]
    leaves = [
        (server, leaf) for server, leaf in leaves if context.matches(leaf.name, leaf.account, leaf.address, server)
    ]
    leaves.sort(key=lambda each: (_rank(each[1], order), each[1].name, each[1].account))
    rows = [
        [
            Cell(leaf.name, link("leafnode", name=leaf.name, account=leaf.account)),
            "hub" if leaf.is_spoke else "edge site",
            server_cell(server),
            context.account_cell(leaf.account),
            *_traffic(leaf),
        ]
        for server, leaf in context.page_of(leaves)
    ]
    columns = [Column("Remote server", "name"), Column("It is a"), Column("Connected to"), Column("Account"), *_TRAFFIC]
    paging = context.paging(len(leaves), "name, account or address", sort=order)
    problems = context.problems(lambda problem: problem.kind in ("LeafnodeMissing", "HubUnreachable"))
    return Page(
        "Leafnodes", [*problems, Table("Leafnode connections", columns, rows, context.describe_empty(), paging)]
    )


async def leafnode(context: Context) -> Page:
    """Show a leafnode's state and its connections in one account, or why it has none."""
    name, account = context.parameters.name, context.parameters.account
    sections = context.problems(lambda problem: (problem.leafnode, problem.account) == (name, account))
    site = describe_site(context, name=name, account=account)
    connections, hub = list[Section](), ""
    for server, page in (await context.ask("LEAFZ", {"account": account, "subscriptions": True}, Leafz)).items():
        for leaf in (leaf for leaf in page.leafs or () if name in (leaf.name, leaf.ip)):
            facts: dict[str, Value] = {
                "State": Cell("connected as the hub" if leaf.is_spoke else "connected", tone="ok"),
                "Account": context.account_cell(leaf.account),
                "Connected to": server_cell(server.name),
                **traffic_facts(leaf),
                "Compression": leaf.compression,
                "Its own page": server_cell(name) if name in context.seen.servers else "",
            }
            actions = list_log_actions(context, server, name=name, account=account)
            tools = Tools("Actions", "", [*actions, close_action(server, leaf.id, f"{name} at {leaf.address}")])
            connections += [Facts(f"Connection to {server.name}", facts), tools, *subject_list(leaf)]
            hub = server.name
    trends = list[Chart]()
    if account and (site or connections):
        servers = [each.ref for each in context.seen.servers.values()]
        samples = await context.trends.follow(Target("site", account, name=name), servers, server=hub)
        trends = charts.build_trends(context, samples, *(charts.SITE if site else [charts.LEAFNODE]))
    sections += [*site[:1], *trends, *site[1:], *connections]
    if not sections:
        raise NotFoundError(f"No leafnode named {name} is connected in account {account}.")
    parent = Cell("Sites", link("sites")) if site else Cell("Leafnodes", link("leafnodes"))
    return Page(f"{'Site' if site else 'Leafnode'} {name}", sections, [parent])


async def _gateway_table(context: Context, name: str) -> Table:
    found, order = list[_GatewayConnection](), _order(context)
    for server, page in (await context.ask("GATEWAYZ", {}, Gatewayz)).items():
        found += [
            _GatewayConnection(remote, server.name, direction, each.connection)
            for remote, direction, each in page.list_gateways()
            if each.connection
            and name in ("", remote)
            and context.matches(remote, server.name, each.connection.address)
        ]
    found.sort(key=lambda each: (_rank(each.connection, order), each.name, each.server, each.direction))
    rows = [
        [
            Cell(each.name, link("gateway", name=each.name)),
            server_cell(each.server),
            each.direction,
            *_traffic(each.connection),
            time_cell(each.connection.start),
        ]
        for each in context.page_of(found)
    ]
    columns = [Column("Remote cluster", "name"), Column("Server"), Column("Direction"), *_TRAFFIC, Column("Connected")]
    paging = context.paging(len(found), "cluster, server or address", sort=order)
    return Table("Gateway connections", columns, rows, context.describe_empty(), paging)


async def gateways(context: Context) -> Page:
    return Page("Gateways", [await _gateway_table(context, "")])


async def gateway(context: Context) -> Page:
    name = context.parameters.name
    sections: list[Section] = [await _gateway_table(context, name)]
    return Page(f"Gateway to {name}", sections, [Cell("Gateways", link("gateways"))])
