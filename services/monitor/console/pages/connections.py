"""The pages of client connections and MQTT sessions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from operator import attrgetter
from typing import Final, NamedTuple

from natsfleet.monitor.console.pages.context import Context, NotFoundError, UnknownError, server_cell, time_cell
from natsfleet.monitor.console.pages.layout import (
    PAGE_ROWS,
    Action,
    Cell,
    Code,
    Column,
    Facts,
    Page,
    Section,
    Table,
    Tools,
    Value,
    link,
)
from natsfleet.monitor.console.pages.streams import CONSUMER_COLUMNS, MQTT_OWNER, consumer_row, find_stream
from natsfleet.monitor.console.pages.unknown import UNKNOWN
from natsfleet.monitor.system.client import ServerRef
from natsfleet.monitor.system.views import Connection, Connz, Peer, RateLimit
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.problems.formatting import format_bytes, format_count, format_duration
from natsfleet.shared.system.reports import Rates
from natsfleet.shared.system.stream_lists import StreamzOptions
from natsfleet.shared.wire.mqtt import MQTT_MESSAGES_STREAM
from natsfleet.shared.wire.plurals import counted

SORTED_MAX: Final = 1_000
"""Each server sends all rows up to the end of the page if the list is sorted, so such a list ends here."""
CLOSED_MAX: Final = 500
SUBJECTS_MAX: Final = 200
_CLOSED: Final = 1
_INTERNAL_USER: Final = re.compile(r"nats-[A-Z2-7]{8}")
"""A server that has only a system account generates this user for the clients without credentials."""
_ORDERS: Final = {
    "subs": "subscriptions",
    "pending": "pending_bytes",
    "msgs_from": "in_msgs",
    "msgs_to": "out_msgs",
    "rate_wait": "rate_wait_ns",
    "rate_from": "measured.in_msgs",
    "rate_to": "measured.out_msgs",
    "rate_pending": "measured.pending_bytes",
}
"""The field behind each `sort` option of `CONNZ`."""
_COLUMNS: Final = (
    Column("Connection", "cid"),
    Column("Server"),
    Column("Account"),
    Column("User"),
    Column("Address"),
    Column("Subscriptions", "subs", True),
    Column("Pending", "pending", True),
    Column("Falls behind by", "rate_pending", True),
    Column("Sends", "rate_from", True),
    Column("Receives", "rate_to", True),
    Column("Messages from", "msgs_from", True),
    Column("Messages to", "msgs_to", True),
    Column("Rate limit wait", "rate_wait", True),
    Column("Connected"),
)


class Client(NamedTuple):
    server: ServerRef
    connection: Connection

    @property
    def cell(self) -> Cell:
        each = self.connection
        if each.mqtt_client and not each.stop:
            return Cell(each.mqtt_client, link("session", account=each.account, name=each.mqtt_client))
        return Cell(
            f"{each.name or each.mqtt_client} #{each.cid}".strip(),
            link("connection", server=self.server.name, cid=each.cid, connected=each.start),
        )


def name_user(connection: Connection) -> str:
    """Return the user's name, or an empty string if the name means nothing to a reader."""
    name = connection.authorized_user
    is_internal = connection.account == GLOBAL_ACCOUNT and _INTERNAL_USER.fullmatch(name)
    return "" if is_internal or name == "[REDACTED]" else name


def round_trip(peer: Peer) -> str:
    """Servers report it to the nanosecond."""
    return re.sub(r"(\.\d)\d+", r"\1", peer.rtt)


def _flatten(pages: Mapping[ServerRef, Connz]) -> list[Client]:
    ordered = sorted(pages, key=attrgetter("name"))
    return [Client(server, each) for server in ordered for each in pages[server].connections or ()]


async def list_clients(context: Context, options: Mapping[str, object]) -> list[Client]:
    return _flatten(await context.ask("CONNZ", options, Connz))


async def _ask_each(context: Context, options: Mapping[str, object]) -> dict[ServerRef, Connz]:
    """Query the servers. Those that know no rates refuse such an order, and any order is right for their rows."""
    pages = await context.ask("CONNZ", options, Connz)
    others = [each.ref for name, each in context.seen.servers.items() if name in context.silent]
    if str(options["sort"]).startswith("rate_") and others:
        context.silent -= {each.name for each in others}
        pages |= await context.ask("CONNZ", {**options, "sort": "cid"}, Connz, others)
    return pages


async def _list(context: Context, title: str, *, only_mqtt: bool) -> Table:
    parameters = context.parameters
    sort, offset = parameters.sort if parameters.sort in _ORDERS else "cid", parameters.offset
    options = {"auth": True, "only_clients": True, "only_mqtt": only_mqtt, "acc": parameters.account}
    options |= {"search": parameters.search, "sort": sort, "rates": True}
    is_short = sort != "cid" or offset + PAGE_ROWS <= SORTED_MAX
    pages = await _ask_each(context, options | {"limit": min(offset + PAGE_ROWS, SORTED_MAX) if is_short else 1})
    clients = _flatten(pages)
    if sort != "cid":
        clients.sort(key=lambda client: -attrgetter(_ORDERS[sort])(client.connection))
    shown = list(context.page_of(clients[:SORTED_MAX])) if is_short else []
    for server in () if is_short else sorted(pages, key=attrgetter("name")):
        if offset < pages[server].total and len(shown) < PAGE_ROWS:
            part = options | {"offset": offset, "limit": PAGE_ROWS - len(shown)}
            shown += _flatten(await context.ask("CONNZ", part, Connz, [server]))
        offset = max(offset - pages[server].total, 0)
    total = sum(page.total for page in pages.values())
    paging = context.paging(
        total, "name, user, account or address", sort=sort, reachable=total if sort == "cid" else SORTED_MAX
    )
    return Table(
        title,
        _COLUMNS,
        [_row(context, client) for client in shown if _is_wanted(context, client, only_mqtt)],
        context.describe_empty(),
        paging,
    )


def _is_wanted(context: Context, client: Client, only_mqtt: bool) -> bool:
    """Apply the filters that a nats-server does not know."""
    each = client.connection
    texts = each.name, each.authorized_user, each.account, each.name_tag, f"{each.ip}:{each.port}", each.mqtt_client
    return (each.type == "mqtt" or not only_mqtt) and context.matches(*texts)


def _row(context: Context, client: Client) -> list[Value]:
    each = client.connection
    counts = (
        f"{each.subscriptions:,}",
        format_bytes(each.pending_bytes),
        *_rate_cells(each.rates),
        format_count(each.in_msgs),
        format_count(each.out_msgs),
    )
    owner = server_cell(client.server.name), context.account_cell(each.account), name_user(each)
    return [client.cell, *owner, each.address, *counts, _wait_cell(each.rate_limit), time_cell(each.start)]


def _rate_cells(rates: Rates | None) -> list[Value]:
    """A server knows the rates from the second time that it is asked."""
    if rates is None:
        return ["", "", ""]
    growth = Cell(f"{format_bytes(rates.pending_bytes)}/s", tone="warning") if rates.pending_bytes >= 1 else ""
    traffic = (rates.in_msgs, rates.in_bytes), (rates.out_msgs, rates.out_bytes)
    return [growth, *(f"{format_count(count)}/s, {format_bytes(size)}/s" if count else "0" for count, size in traffic)]


def _wait_cell(limit: RateLimit | None) -> Value:
    if limit is None:
        return ""
    waited = format_duration(limit.waited_ns / 1e9)
    return Cell(f"{waited}, waiting now", tone="warning") if limit.waiting else waited


def _format_rates(limit: RateLimit | None) -> str:
    if limit is None:
        return ""
    messages = counted(limit.max_msgs_per_sec, "message") if limit.max_msgs_per_sec else ""
    size = format_bytes(limit.max_bytes_per_sec) if limit.max_bytes_per_sec else ""
    return f"{' and '.join(filter(None, (messages, size)))} per second"


def _scope(context: Context) -> str:
    parameters = context.parameters
    account = context.account_name(parameters.account)
    return f" on {parameters.server}" * bool(parameters.server) + f" of {account}" * bool(account)


async def connections(context: Context) -> Page:
    parameters, table = context.parameters, await _list(context, "Open connections", only_mqtt=False)
    more = Cell("Recently closed connections", link("closed", server=parameters.server, account=parameters.account))
    return Page(f"Connections{_scope(context)}", [table, Facts("See also", {"Why clients left": more})])


async def closed(context: Context) -> Page:
    """List the last connections that closed, and why."""
    options = {"auth": True, "state": _CLOSED, "sort": "stop", "limit": CLOSED_MAX, "acc": context.parameters.account}
    clients = [
        client
        for client in await list_clients(context, options)
        if context.matches((each := client.connection).name, each.authorized_user, each.address, each.reason)
    ]
    clients.sort(key=lambda client: client.connection.stop.removesuffix("Z"), reverse=True)
    rows = [
        [*_row(context, client)[:5], client.connection.reason, time_cell(client.connection.stop)]
        for client in context.page_of(clients)
    ]
    columns = [*(Column(column.title) for column in _COLUMNS[:5]), Column("Reason"), Column("Closed")]
    paging = context.paging(len(clients), "name, user, address or reason", sort="")
    table = Table(f"The last {CLOSED_MAX} of each server", columns, rows, context.describe_empty(), paging)
    return Page(f"Closed connections{_scope(context)}", [table], [Cell("Connections", link("connections"))])


async def sessions(context: Context) -> Page:
    stored = Cell(
        "Each stored subscription is a consumer of these streams", link("streams", search=MQTT_MESSAGES_STREAM)
    )
    table = await _list(context, "Connected sessions", only_mqtt=True)
    return Page(f"MQTT sessions{_scope(context)}", [table, Facts("See also", {"Sessions that are offline": stored})])


async def _find(context: Context, options: Mapping[str, object]) -> Client | None:
    """Return the open connection that the options select, or else the one that closed last."""
    for state in ({"only_clients": True}, {"state": _CLOSED, "sort": "stop"}):
        details = {
            "auth": True,
            "subscriptions_detail": True,
            "rates": True,
            "acc": context.parameters.account,
            "limit": 1,
        }
        if clients := await list_clients(context, {**details, **state, **options}):
            return max(clients, key=lambda client: client.connection.stop)
    return None


async def connection(context: Context) -> Page:
    server, cid = context.parameters.server, context.parameters.cid
    if not (server and cid):
        raise NotFoundError("The address names no connection.")
    client = await _find(context, {"cid": cid})
    if client is None or context.parameters.connected not in ("", client.connection.start):
        if context.parameters.connected:
            raise NotFoundError(f"This connection is gone. {server} has restarted, or no longer remembers it.")
        raise NotFoundError(f"Server {server} has no connection {cid}.")
    title = f"Connection {client.connection.name} #{cid}".replace("  ", " ")
    trail = [Cell("Connections", link("connections")), server_cell(server)]
    return Page(title, _describe(context, client), trail, pinned={"connected": client.connection.start})


async def session(context: Context) -> Page:
    """Show an MQTT client's connection, and the messages that wait for it."""
    account, name = context.parameters.account, context.parameters.name
    client = await _find(context, {"mqtt_client": name, "acc": account}) if name else None
    options = StreamzOptions(account=account, stream=MQTT_MESSAGES_STREAM, search=MQTT_OWNER + name, limit=SORTED_MAX)
    found = await find_stream(context, options)
    owned = [each for each in found.detail.consumers if each.description.endswith(MQTT_OWNER + name)] if found else []
    if client is None and found is not None and not found.row.leader:
        raise UnknownError(f"MQTT client {name} has no connection, and the stream of its subscriptions has no leader.")
    if client is None and not owned:
        raise NotFoundError(f"Account {account} has no connection and no stored subscription of MQTT client {name}.")
    rows = [consumer_row(account, MQTT_MESSAGES_STREAM, each) for each in owned]
    if client is None:
        state = UNKNOWN if context.silent else "offline"
        sections: list[Section] = [Facts("State", {"State": state, "Account": context.account_cell(account)})]
    else:
        sections = _describe(context, client)
    none = "The session has no subscription with QoS 1 or 2."
    empty = found.describe_no_consumers(none) if found else context.describe_empty(none)
    stored = Table("Stored subscriptions", CONSUMER_COLUMNS, rows, empty)
    return Page(
        f"MQTT session {name}",
        [*sections, stored],
        [Cell("MQTT sessions", link("sessions")), context.account_cell(account)],
    )


def traffic_facts(peer: Peer) -> dict[str, Value]:
    """The labels take the peer's view, like those of its rates. The server's counters take the opposite one."""
    return {
        "Address": peer.address,
        "Round trip": round_trip(peer),
        "Has sent": f"{counted(peer.in_msgs, 'message')}, {format_bytes(peer.in_bytes)}",
        "Has received": f"{counted(peer.out_msgs, 'message')}, {format_bytes(peer.out_bytes)}",
        "Subscriptions": f"{peer.subscriptions:,}",
        "Rate limit": _format_rates(peer.rate_limit),
        "Rate limit wait": _wait_cell(peer.rate_limit),
    }


def subject_list(peer: Peer) -> list[Section]:
    subjects = sorted(map(str, peer.list_subscriptions()))
    title = f"The first {SUBJECTS_MAX} subscriptions" if len(subjects) > SUBJECTS_MAX else "Subscriptions"
    return [Code(title, "\n".join(subjects[:SUBJECTS_MAX]))] if subjects else []


def close_action(server: ServerRef, cid: int, who: str) -> Action:
    request: dict[str, str | int] = {"action": "close", "server": server.name, "server_id": server.id, "cid": cid}
    question = f"Close connection {cid} of {who} on {server.name}? It may connect again."
    return Action("Close the connection", question, request, is_destructive=True)


def _name_client(connection: Connection) -> str:
    name = connection.name or connection.mqtt_client or "the client"
    if user := name_user(connection):
        name += f" (user {user})"
    return f"{name} at {connection.address}"


def _describe(context: Context, client: Client) -> list[Section]:
    each = client.connection
    facts: dict[str, Value] = {
        "State": Cell(f"closed: {each.reason}", tone="warning") if each.stop else Cell("connected", tone="ok"),
        "Server": server_cell(client.server.name),
        "Account": context.account_cell(each.account),
        "User": name_user(each),
        "Client": " ".join(filter(None, (each.type, each.lang, each.version))),
        "TLS": each.tls_version or "none",
        **traffic_facts(each),
        "Pending": format_bytes(each.pending_bytes),
        **dict(zip(("Falls behind by", "Sends", "Receives"), _rate_cells(each.rates), strict=True)),
        "Connected": time_cell(each.start),
        "Last activity": time_cell(each.last_activity),
        "Closed": time_cell(each.stop),
    }
    tools = [] if each.stop else [Tools("Actions", "", [close_action(client.server, each.cid, _name_client(each))])]
    return [Facts("State", facts), *tools, *subject_list(each)]
