"""The page of a subject: who publishes on it, and who reads it."""

from __future__ import annotations

import asyncio
from typing import Final

from natsfleet.monitor.console.pages.connections import Client, list_clients, name_user
from natsfleet.monitor.console.pages.context import Context, NotFoundError, server_cell
from natsfleet.monitor.console.pages.forms import subject_actions
from natsfleet.monitor.console.pages.layout import (
    PAGE_ROWS,
    Cell,
    Column,
    Lookup,
    Page,
    Section,
    Table,
    Tools,
    Value,
    link,
)
from natsfleet.monitor.console.pages.streams import CONSUMER_COLUMNS, consumer_row, find_stream, list_streams
from natsfleet.monitor.system.views import Leafz, Peer
from natsfleet.shared.subjects.tokens import is_valid_subject, overlap
from natsfleet.shared.system.stream_lists import StreamzOptions

STREAMS_MAX: Final = 10
MATCHES_MAX: Final = 5
_OPEN_AND_CLOSED: Final = 2
_COLUMNS: Final = (Column("Connection"), Column("Server"), Column("User"), Column("Address"))


def lookup_form(account: str, subject: str = "") -> Lookup:
    return Lookup(
        "Who publishes on a subject, and who reads it?",
        link("subject", account=account),
        "name",
        "Subject, with * or >",
        subject,
    )


async def subject(context: Context) -> Page:
    account, name = context.parameters.account, context.parameters.name.strip()
    if not account:
        raise NotFoundError("The address names no account.")
    trail = [Cell("Accounts", link("accounts")), context.account_cell(account)]
    if not is_valid_subject(name):
        return Page(f"{name!r} is not a valid subject" if name else "Subjects", [lookup_form(account, name)], trail)
    options = {"auth": True, "only_clients": True, "acc": account, "limit": PAGE_ROWS + 1}
    publishers, subscribers, leafnodes, stored = await asyncio.gather(
        list_clients(context, options | {"publishes_to": name, "state": _OPEN_AND_CLOSED, "sort": "last"}),
        list_clients(context, options | {"filter_subject": name, "subscriptions_detail": True}),
        _list_leafnodes(context, account, name),
        _stream_tables(context, account, name),
    )
    published = [
        [*_describe(each), each.connection.published, "closed" if each.connection.stop else "connected"]
        for each in publishers
        if each.connection.published  # A nats-server does not know the filter.
    ]
    subscribed = [[*_describe(each), _format_matches(each.connection, name)] for each in subscribers]
    no_publisher = context.describe_empty(
        "No client's last message was on this subject. Those that publish while this page is open will appear, "
        "except for the clients behind a leafnode."
    )
    no_subscriber = context.describe_empty("No client or leafnode of this account subscribes to this subject.")
    sections = [
        lookup_form(account, name),
        _first_rows("Publishers", [Column("Last matching subject"), Column("State")], published, no_publisher),
        _first_rows("Subscribers", [Column("Subscriptions")], [*subscribed, *leafnodes], no_subscriber),
        *stored,
        Tools(
            "Live messages", account, subject_actions(name), name, "watch", account_name=context.account_name(account)
        ),
    ]
    return Page(f"Subject {name}", sections, trail)


def _describe(client: Client) -> list[Value]:
    return [client.cell, server_cell(client.server.name), name_user(client.connection), client.connection.address]


def _format_matches(peer: Peer, subject: str) -> str:
    matches = [str(each) for each in peer.list_subscriptions() if overlap(each.subject, subject)]
    text = ", ".join(matches[:MATCHES_MAX])
    return f"{text} and {len(matches) - MATCHES_MAX:,} more" if len(matches) > MATCHES_MAX else text


async def _list_leafnodes(context: Context, account: str, subject: str) -> list[list[Value]]:
    """Return a row for each leafnode that subscribes on behalf of its clients."""
    pages = await context.ask("LEAFZ", {"account": account, "subscriptions": True}, Leafz)
    rows = list[list[Value]]()
    for server, page in pages.items():
        for leaf in page.leafs or ():
            if leaf.account == account and (matches := _format_matches(leaf, subject)):
                href = "" if context.is_tenant else link("leafnode", name=leaf.name, account=account)
                rows.append([Cell(f"Leafnode {leaf.name}", href), server_cell(server.name), "", leaf.address, matches])
    return rows


def _first_rows(title: str, columns: list[Column], rows: list[list[Value]], empty: str) -> Table:
    more = Cell(f"These are the first {PAGE_ROWS}.") if len(rows) > PAGE_ROWS else None
    return Table(title, [*_COLUMNS, *columns], rows[:PAGE_ROWS], empty, more=more)


async def _stream_tables(context: Context, account: str, subject: str) -> list[Section]:
    found = await list_streams(context, StreamzOptions(account=account, subject=subject, limit=STREAMS_MAX))
    names = sorted({row.name for row in found.rows})[:STREAMS_MAX]
    options = (StreamzOptions(account=account, stream=name, subject=subject, limit=PAGE_ROWS) for name in names)
    tables: list[Section] = []
    for name, stream in zip(
        names, await asyncio.gather(*(find_stream(context, each) for each in options)), strict=True
    ):
        rows = [consumer_row(account, name, each) for each in stream.detail.consumers] if stream else []
        more = Cell(f"Stream {name}", link("stream", account=account, stream=name))
        empty = (
            stream.describe_no_consumers("No consumer reads this subject.") if stream else "The stream did not answer."
        )
        tables.append(Table(f"Stored in {name}", CONSUMER_COLUMNS, rows, empty, more=more))
    return tables
