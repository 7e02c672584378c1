"""Formats results as Markdown tables, which `bench.report` copies into the documentation. This module does no I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

SERVER_NAMES: Mapping[str, str] = {"ours": "natsfleet", "theirs": "nats-server"}
MISSING = "-"


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table whose columns are also aligned in a terminal."""
    lines = [header, *rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    padded = ([cell.ljust(width) for cell, width in zip(line, widths, strict=True)] for line in lines)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in padded)


def format_columns(corner: str, columns: Mapping[str, Mapping[str, str]]) -> str:
    """Return a table of columns that hold their cells by row name."""
    names = dict.fromkeys(name for cells in columns.values() for name in cells)
    rows = ([name, *(cells.get(name, MISSING) for cells in columns.values())] for name in names)
    return format_table([corner, *columns], rows)


def split_row(line: str) -> list[str]:
    """Return the cells of a table row."""
    return [cell.strip() for cell in line.strip().strip("|").split("|")]


def format_figure(value: float | None) -> str:
    """Format a number with at least three digits."""
    if value is None:
        return MISSING
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"
