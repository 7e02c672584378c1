"""The pages of accounts."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from natsfleet.monitor.console.pages.context import Context, NotFoundError
from natsfleet.monitor.console.pages.forms import create_action, subject_actions
from natsfleet.monitor.console.pages.layout import Cell, Column, DeliveryForm, Facts, Page, Table, Tools, Value, link
from natsfleet.monitor.console.pages.streams import stream_table
from natsfleet.monitor.console.pages.subjects import lookup_form
from natsfleet.monitor.console.pages.unknown import format_exact
from natsfleet.monitor.system.client import ACCOUNT_STATISTICS, ServerQueryClient, ServerRef
from natsfleet.monitor.system.reports import fetch_each
from natsfleet.monitor.system.views import AccountStatistics, Accstatz, group_by_account

FRESH_S: Final = 15
PATIENCE_S: Final = 0.4
_COUNTS: Final = (
    Column("Connections", "connections", True),
    Column("Leafnodes", "leafnodes", True),
    Column("Subscriptions", "subscriptions", True),
    Column("Messages to servers", "received", True),
    Column("Messages from servers", "sent", True),
    Column("Slow consumers", "slow", True),
    Column("Seconds rate-limited", "rate_wait", True),
)


class AccountNames:
    """Keeps the names for a while, because the list of all accounts can be long."""

    def __init__(self, servers: ServerQueryClient) -> None:
        self._servers = servers
        self._names: Mapping[str, str] = {}
        self._asked_s = -math.inf
        self._asking: asyncio.Task[None] | None = None

    async def read(self, targets: Sequence[ServerRef]) -> Mapping[str, str]:
        """Return the names by key. A slow server's arrive for a later page."""
        if (self._asking is None or self._asking.done()) and time.monotonic() > self._asked_s + FRESH_S:
            self._asked_s, self._asking = time.monotonic(), asyncio.create_task(self._ask(targets))
        if self._asking is not None:
            await asyncio.wait([self._asking], timeout=PATIENCE_S)
        return self._names

    async def _ask(self, targets: Sequence[ServerRef]) -> None:
        pages = await fetch_each(self._servers, targets, ACCOUNT_STATISTICS, {"include_unused": True}, Accstatz)
        self._names = {row.acc: row.name for page in pages.values() for row in page.account_statz or () if row.name}


class _Account(NamedTuple):
    """`counts` follow `_COUNTS`. A message counts on each server that it passes, and so does a subscription."""

    id: str
    name: str
    counts: list[int]


def _list_counts(row: AccountStatistics) -> list[int]:
    traffic, wait_s = (row.received.msgs, row.sent.msgs), math.ceil(row.rate_wait_ns / 1e9)
    return [row.conns, row.leafnodes, row.num_subscriptions, *traffic, row.slow_consumers, wait_s]


async def _sum_accounts(context: Context, only: str = "") -> list[_Account]:
    options = {"include_unused": True, "accounts": [only] if only else []}
    pages = await context.ask(ACCOUNT_STATISTICS, options, Accstatz)
    return [
        _Account(key, rows[0].name or key, [sum(column) for column in zip(*map(_list_counts, rows), strict=True)])
        for key, rows in group_by_account(pages.values()).items()
        if only in ("", key)
    ]


async def accounts(context: Context) -> Page:
    found = [each for each in await _sum_accounts(context) if context.matches(each.id, each.name)]
    at = next((at for at, column in enumerate(_COUNTS) if column.sort == context.parameters.sort), None)
    found.sort(key=lambda each: (0 if at is None else -each.counts[at], each.name))
    rows: list[list[Value]] = [
        [Cell(each.name, link("account", account=each.id)), *map(context.format_total, each.counts)]
        for each in context.page_of(found)
    ]
    paging = context.paging(len(found), "name or key", sort="name" if at is None else _COUNTS[at].sort)
    return Page(
        "Accounts", [Table("Accounts", [Column("Account", "name"), *_COUNTS], rows, context.describe_empty(), paging)]
    )


async def account(context: Context) -> Page:
    name = context.parameters.account
    if not name or not (found := await _sum_accounts(context, name)):
        raise NotFoundError(f"No running server has loaded an account {name}.")
    links = {"Connections": link("connections", account=name), "Leafnodes": link("leafnodes", account=name)}
    links["Seconds rate-limited"] = link("connections", account=name, sort="rate_wait")
    facts: dict[str, Value] = {
        column.title: Cell(context.format_total(count, format_exact), links.get(column.title, ""))
        for column, count in zip(_COUNTS, found[0].counts, strict=True)
    }
    actions = subject_actions("")
    if context.seen.jetstream:
        actions += [create_action("stream"), create_action("keys"), create_action("objects")]
        facts["Storage"] = Cell("show", link("storage", account=name))
    sections = [
        *context.problems(lambda problem: problem.account == name),
        Facts("Totals over all servers", facts | {"Key": name if name != found[0].name else ""}),
        await stream_table(context),
        Tools("Actions", name, actions, account_name=found[0].name),
        lookup_form(name),
        *([] if context.is_tenant else [DeliveryForm("Who would receive a message?", name)]),
    ]
    return Page(f"Account {found[0].name}", sections, [Cell("Accounts", link("accounts"))])
