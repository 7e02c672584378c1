"""Formats the scale benchmark's table. This module does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from bench.comparison.results import ratio
from bench.scale.measurement import Measurement


def format_table(measurements: Sequence[Measurement]) -> str:
    """Format one implementation's figures: a column per size reached, then the last over the first as the growth."""
    first, last = measurements[0], measurements[-1]
    grown = len(measurements) > 1
    lines = [_line(first.label, [f"{one.reached:,}" for one in measurements] + ["growth"] * grown)]
    for name in dict.fromkeys(name for one in measurements for name in one.figures):
        growth = ratio(last.figures.get(name), first.figures.get(name))
        cells = [_format_figure(one.figures.get(name)) for one in measurements]
        lines.append(_line(f"  {name}", cells + ["-" if growth is None else f"{growth:.2f}x"] * grown))
    lines += [f"  at {one.reached:,} of {one.size:,}: {problem}" for one in measurements for problem in one.problems]
    return "\n".join(lines)


def _line(name: str, cells: Sequence[str]) -> str:
    return f"{name:<44}" + "".join(f"{cell:>12}" for cell in cells)


def _format_figure(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"
