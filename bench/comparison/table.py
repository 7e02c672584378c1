"""Formats result rows for the terminal."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from bench.comparison.results import background_load, limited_by_generator

_SIDES = f"{'ours':>10}{'theirs':>10}{'ratio':>8}"
_TITLES = f"{'':<31}{'per second':>28}{'CPU per message':>31}{'our thread':>19}"
HEADER = f"{_TITLES}\n{'case':<31}{_SIDES}   {_SIDES}{'busiest':>11}{'ratio':>8}   other, ours / theirs"

_EXTRA_METRICS = (
    ("p50_us", "p50_ratio", "p50", "us"),
    ("p99_us", "p99_ratio", "p99", "us"),
    ("bytes_per_connection", "bytes_per_connection_ratio", "memory", "B/conn"),
    ("settle_ms", "settle_ratio", "settled", "ms"),
    ("appear_ms", "appear_ratio", "appeared", "ms"),
    ("vanish_ms", "vanish_ratio", "vanished", "ms"),
    ("startup_ms", "startup_ratio", "start", "ms"),
    ("live_p50_us", "live_p50_ratio", "live publish p50", "us"),
    ("live_p99_us", "live_p99_ratio", "p99", "us"),
    ("disk_read_mib", "disk_read_ratio", "read from disk", "MiB"),
    ("memory_mib", "memory_ratio", "PSS", "MiB"),
    ("idle_cpu_ms", "idle_cpu_ratio", "idle CPU", "ms/s"),
)


def format_row(row: Mapping[str, Any]) -> str:
    """Format both rates and their ratio, both CPU costs and their ratio, our busiest thread's, and any other metrics."""
    ours, theirs = row["ours"], row["theirs"]
    rates = [format_rate(side.get("per_second")) for side in (ours, theirs)]
    cpu = [_format_cpu(side.get("cpu_s_per_million")) for side in (ours, theirs)]
    columns = [*rates, _format_ratio(row["throughput_ratio"]), *cpu, _format_ratio(row["cpu_ratio"])]
    columns += [_format_cpu(ours.get("busiest_thread_us")), _format_ratio(row["busiest_thread_ratio"])]
    widths = (10, 10, 8, 13, 10, 8, 11, 8)
    extras = [
        f"{label} {_format_number(ours.get(metric))} / {_format_number(theirs.get(metric))} "
        f"{unit} = {_format_ratio(row[name])}"
        for metric, name, label, unit in _EXTRA_METRICS
        if name in row and (metric in ours or metric in theirs)
    ]
    if row.get("wake_up_ratio") is not None:
        extras.append(f"wake-ups {ours['wake_ups']:.2f} / {theirs['wake_ups']:.2f}")
    extras += _format_disk(row.get("disk", {}))
    extras += [f"generator-bound: {side}" for side in limited_by_generator(row)]
    if (others := background_load(row)) is not None:
        extras.append(f"noisy: other processes used {others:.1f} cores")
    line = "".join(f"{column:>{width}}" for column, width in zip(columns, widths, strict=True))
    return f"{row['case']:<31}{line}   {', '.join(extras)}".rstrip()


def format_errors(row: Mapping[str, Any]) -> list[str]:
    """Return one line per failed round, and one for lost messages."""
    lines = []
    for label in ("ours", "theirs"):
        lines += [f"    {label}: {error}" for error in row[label]["errors"]]
        if row[label]["lost"]:
            lines.append(f"    {label}: {row[label]['lost']} messages lost")
    return lines


def format_rate(value: float | None) -> str:
    """Format a rate with a k or M suffix."""
    if value is None:
        return "-"
    for factor, suffix in ((1e6, "M"), (1e3, "k")):
        if value >= factor:
            return f"{value / factor:.2f}{suffix}"
    return f"{value:.0f}"


def _format_disk(disk: Mapping[str, Any]) -> list[str]:
    parts = []
    if "fdatasync_us" in disk:
        parts.append(f"fdatasync {disk['fdatasync_us']:.0f} us")
    if "bound_us" in disk:
        parts.append(
            f"our p50 / (theirs + fdatasync = {disk['bound_us']:.0f} us) = {_format_ratio(disk['bound_ratio'])}"
        )
    if "synced_bytes_per_second" in disk:
        parts.append(f"disk writes {disk['synced_bytes_per_second'] / 2**20:.0f} MiB/s synced")
    if disk.get("share") is not None:
        parts.append(f"we store {disk['share']:.0%} of that")
    return parts


def _format_ratio(value: float | None) -> str:
    return "-" if value is None else f"{value:.2f}x"


def _format_cpu(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:.3f}us" if value < 100 else f"{value:.0f}us"


def _format_number(value: float | None) -> str:
    return "-" if value is None else f"{value:.0f}"
