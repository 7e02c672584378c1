"""The page that shows what fills the disks, and how near each limit is."""

from __future__ import annotations

import asyncio
from typing import Final

from msgspec.structs import replace

from natsfleet.monitor.console.pages.context import Context, server_cell
from natsfleet.monitor.console.pages.layout import PAGE_ROWS, Cell, Column, Page, Table, Value, link
from natsfleet.monitor.console.pages.streams import jetstream_nodes, list_streams
from natsfleet.monitor.console.pages.tiers import build_tier_tables
from natsfleet.monitor.console.pages.unknown import UNKNOWN
from natsfleet.monitor.system.client import ServerRef
from natsfleet.monitor.system.jsz import AccountUsage, Jsz
from natsfleet.shared.problems.formatting import format_bytes
from natsfleet.shared.system.stream_lists import StreamzOptions, first_streams

ACCOUNTS_MAX: Final = 100_000
LARGEST_MAX: Final = 20
NEAR_SHARE: Final = 0.9
_UNLIMITED: Final = 1 << 63


def usage_cell(used: int, limit: int) -> Cell:
    if not 0 < limit < _UNLIMITED:
        return Cell(format_bytes(used))
    text = f"{format_bytes(used)} of {format_bytes(limit)} ({used / limit:.0%})"
    return Cell(text, tone="warning" if used >= NEAR_SHARE * limit else "", share=min(used / limit, 1))


async def storage(context: Context) -> Page:
    """Show all servers, or the one that the parameters name."""
    server, account = context.parameters.server, context.parameters.account
    nodes = [each for each in jetstream_nodes(context) if server in ("", each.name)]
    options = StreamzOptions(account=account, hosted=bool(server), stream_order="bytes", limit=LARGEST_MAX)
    usage, streams = await asyncio.gather(
        context.ask("JSZ", {"accounts": True, "limit": ACCOUNTS_MAX}, Jsz, nodes), list_streams(context, options, nodes)
    )
    largest: list[list[Value]] = [
        [
            Cell(row.name, link("stream", account=row.account, stream=row.name)),
            context.account_cell(row.account),
            row.storage,
            str(row.replicas),
            usage_cell(row.bytes, row.max_bytes) if row.leader else UNKNOWN,
        ]
        for row in first_streams(streams.rows, "bytes", LARGEST_MAX)
    ]
    columns = [Column("Stream"), Column("Account"), Column("Storage"), Column("Replicas", is_number=True)]
    more = Cell("All streams by size", link("streams", account=account, sort="bytes"))
    reports = [report for report in context.seen.jetstream if server in ("", report.name)]
    sections = [
        *([] if context.is_tenant else [_server_table(context, usage), *build_tier_tables(reports)]),
        _account_table(context, usage),
        Table(
            "Largest streams",
            [*columns, Column("Size of a replica", is_number=True)],
            largest,
            context.describe_empty("There is no stream."),
            more=more,
        ),
    ]
    title = "Storage" + f" on {server}" * bool(server) + f" of {context.account_name(account)}" * bool(account)
    return Page(title, sections, [Cell("Storage", link("storage"))] if server or account else [])


def _server_table(context: Context, usage: dict[ServerRef, Jsz]) -> Table:
    disks, rows = {report.name: report.disk for report in context.seen.jetstream}, list[list[Value]]()
    for ref, each in sorted(usage.items(), key=lambda item: item[0].name):
        disk = disks[ref.name]
        rows.append(
            [
                replace(server_cell(ref.name), href=link("storage", server=ref.name)),
                usage_cell(disk.total_bytes - disk.free_bytes, disk.total_bytes),
                usage_cell(each.storage, each.config.max_storage),
                format_bytes(each.reserved_storage),
                format_bytes(disk.wal_bytes),
                usage_cell(each.memory, each.config.max_memory),
            ]
        )
    titles = "File system", "File streams", "Reserved by max_bytes", "WAL", "Memory streams"
    for name in sorted(context.silent - {ref.name for ref in usage}):
        rows.append([server_cell(name), *[UNKNOWN] * len(titles)])
    columns = [Column("Server"), *(Column(title, is_number=True) for title in titles)]
    return Table("Servers", columns, rows, "JetStream is not running.")


def _total_cell(context: Context, used: int, limit: int) -> Value:
    return context.format_total(used, format_bytes) if context.silent else usage_cell(used, limit)


def _account_table(context: Context, usage: dict[ServerRef, Jsz]) -> Table:
    """An account's limits hold for the sum over all servers, so they are not shown for one."""
    server, totals = context.parameters.server, dict[str, AccountUsage]()
    for each in (each for page in usage.values() for each in page.account_details or ()):
        if context.parameters.account in ("", each.id) and context.matches(each.id, context.account_name(each.id)):
            last = totals.get(each.id, AccountUsage(each.id))
            totals[each.id] = replace(each, memory=last.memory + each.memory, storage=last.storage + each.storage)
    rows: list[list[Value]] = [
        [
            Cell(context.account_name(each.id), link("storage", server=server, account=each.id)),
            _total_cell(context, each.storage, 0 if server else each.reserved_storage),
            _total_cell(context, each.memory, 0 if server else each.reserved_memory),
        ]
        for each in context.page_of(sorted(totals.values(), key=lambda each: (-each.storage, -each.memory, each.id)))
    ]
    columns = [Column("Account"), Column("File streams", is_number=True), Column("Memory streams", is_number=True)]
    paging = (
        context.paging(len(totals), "account", sort="")
        if len(totals) > PAGE_ROWS or context.parameters.search
        else None
    )
    return Table(
        "Accounts" if server else "Accounts, with all replicas", columns, rows, context.describe_empty(), paging
    )
