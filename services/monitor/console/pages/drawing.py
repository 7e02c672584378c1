"""Draws lines over a time axis as SVG. The picture holds only numbers, and the page's style sheet colours it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Final

_TOP: Final = 8
_BOTTOM_MARGIN: Final = 24
_RIGHT_MARGIN: Final = 14
_LABEL_GAP: Final = 6
_SINGLE_STEP_WIDTH: Final = 4
_CHARACTER_WIDTH: Final = 7


def draw_lines(
    lines: Sequence[Mapping[int, float]],
    *,
    steps: int,
    x_labels: Sequence[str],
    y_labels: Sequence[str],
    width: int,
    height: int,
) -> str:
    """Each line maps steps to heights from 0 to 1. Step 0 is at the right edge, and a missing step leaves a gap.

    The labels are spread evenly, from the left and from the bottom.
    """
    left, right = _CHARACTER_WIDTH * max(4, *map(len, y_labels)) + _LABEL_GAP, width - _RIGHT_MARGIN
    bottom = height - _BOTTOM_MARGIN

    def x_at(share: float) -> str:
        return f"{left + (right - left) * share:.1f}"

    def y_at(share: float) -> str:
        return f"{bottom - (bottom - _TOP) * share:.1f}"

    def trace(line: Mapping[int, float]) -> str:
        path = ""
        for has_values, run in groupby(range(steps + 1), line.__contains__):
            if has_values:
                points = [f"{x_at(1 - step / steps)} {y_at(line[step])}" for step in run]
                path += f"M{points[0]}" + (f"L{' '.join(points[1:])}" if points[1:] else f"h-{_SINGLE_STEP_WIDTH}")
        return path

    rows = [(y_at(at / (len(y_labels) - 1)), label) for at, label in enumerate(y_labels)]
    columns = [(x_at(at / (len(x_labels) - 1)), label) for at, label in enumerate(x_labels)]
    y_axis = "".join(
        f'<path d="M{left} {y}H{right}"/><text x="{left - _LABEL_GAP}" y="{y}" dy="4">{label}</text>'
        for y, label in rows
    )
    x_axis = "".join(
        f'<path d="M{x} {_TOP}V{bottom}"/><text x="{x}" y="{height - 6}">{label}</text>' for x, label in columns
    )
    paths = "".join(f'<g class="series serie-{at}"><path d="{trace(line)}"/></g>' for at, line in enumerate(lines))
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}">'
        f'<g class="axis y">{y_axis}</g><g class="axis x">{x_axis}</g>{paths}</svg>'
    )
