"""Numbers as an operator reads them."""

from __future__ import annotations

from collections.abc import Sequence


def _scale(value: float, step: int, units: Sequence[str]) -> str:
    index = 0
    while value >= step and index < len(units) - 1:
        value, index = value / step, index + 1
    return (f"{value:,.0f}" if value >= 100 else f"{value:.1f}".removesuffix(".0")) + units[index]


def format_count(value: float) -> str:
    return _scale(value, 1000, ("", " k", " M", " G", " T"))


def format_bytes(value: float) -> str:
    return _scale(value, 1024, (" B", " KiB", " MiB", " GiB", " TiB"))


def format_duration(seconds: float) -> str:
    """Round down to the largest unit that occurs at least twice."""
    for unit, size in (("days", 86_400), ("hours", 3600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:.0f} {unit}"
    return f"{max(seconds, 0):.0f} s"
