"""What the pages of the storage and of a stream show about tiers."""

from __future__ import annotations

from collections.abc import Iterable

from natsfleet.monitor.console.pages.context import Context, server_cell
from natsfleet.monitor.console.pages.layout import Cell, Column, Facts, Table, Value
from natsfleet.shared.problems.formatting import format_bytes, format_duration
from natsfleet.shared.system.reports import JetStreamReport, StreamName, TieredStream, TierStatus
from natsfleet.shared.wire.plurals import counted


def build_tier_tables(reports: Iterable[JetStreamReport]) -> list[Table]:
    """Return a table with a row for each tier on each of these nodes, unless they have none."""
    rows: list[list[Value]] = [
        [
            status.name,
            server_cell(report.name),
            Cell(status.trouble, tone="warning") if status.trouble else "up",
            format_bytes(status.stored_bytes),
            format_bytes(sum(each.lag_bytes for each in report.tiers.streams if each.tier == status.name)),
            f"{format_bytes(status.cache_bytes)} of {format_bytes(status.cache_bytes_max)}",
            _format_hits(status),
        ]
        for report in sorted(reports, key=lambda report: report.name)
        for status in report.tiers.tiers
    ]
    numbers = "Objects of the streams it leads", "Due for upload", "Cache", "Cache hits"
    columns = [Column("Tier"), Column("Server"), Column("State"), *(Column(each, is_number=True) for each in numbers)]
    return [Table("Tiers", columns, rows, "")] if rows else []


def _format_hits(status: TierStatus) -> str:
    reads = status.cache_hits + status.cache_misses
    return f"{status.cache_hits / reads:.0%} of {counted(reads, 'read')}" if reads else ""


def build_tier_facts(context: Context, name: StreamName) -> list[Facts]:
    """Return what a stream's leader reports about its tier, unless it has none."""
    for report in context.seen.jetstream:
        for stream in report.tiers.streams:
            if stream.stream == name and stream.is_leader:
                return [Facts("Tier", _describe(stream))]
    return []


def _describe(stream: TieredStream) -> dict[str, Value]:
    lag = format_bytes(stream.lag_bytes)
    if stream.lag_s:
        lag += f", for {format_duration(stream.lag_s)}"
    return {
        "Name": stream.tier or "none; the replicas are fetching their messages back",
        "On the leader's disk": format_bytes(stream.local_bytes),
        "Only in the tier": format_bytes(stream.tiered_bytes),
        "Objects": f"{stream.objects:,}, with {format_bytes(stream.object_bytes)}",
        "Uploaded up to sequence": f"{stream.uploaded_seq:,}",
        "Due for upload": lag,
        "Uploads wait because": stream.obstacle,
    }
