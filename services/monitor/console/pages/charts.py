"""Charts of the last hour."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Final, NamedTuple
from xml.etree.ElementTree import fromstring, tostring

import pygal

from services.monitor.console.pages.context import Context
from services.monitor.console.pages.layout import Chart
from services.monitor.system.history import HISTORY_S, Sample
from services.shared.problems.formatting import format_bytes, format_count

STEP_S: Final = 20
"""Two heartbeats long, so that each running server has a sample in each step."""
HEIGHT: Final = 190
CARD_PADDING: Final = 34
TWO_COLUMNS_WIDTH: Final = 900
_SPANS_MINUTES: Final = (4, 12, 20, 40, 60)
_TICKS: Final = 4


class Line(NamedTuple):
    """A field of `Sample`. A counter is shown as a rate per second."""

    field: str
    label: str
    is_counter: bool = False


class Metric(NamedTuple):
    title: str
    lines: Sequence[Line]
    format: Callable[[float], str] = format_count


MESSAGES: Final = Metric(
    "Messages per second", [Line("in_msgs", "from clients", True), Line("out_msgs", "to clients", True)]
)
BYTES: Final = Metric(
    "Bytes per second", [Line("in_bytes", "from clients", True), Line("out_bytes", "to clients", True)], format_bytes
)
CONNECTIONS: Final = Metric("Connections", [Line("connections", "clients")])
STORAGE: Final = Metric("Streams on disk", [Line("storage", "all replicas")], format_bytes)
CPU: Final = Metric("CPU of the router", [Line("cpu", "percent of a core")])
MEMORY: Final = Metric("Memory of the router", [Line("memory", "resident")], format_bytes)


def card_width(context: Context) -> int:
    """Return the width of a section that takes one column."""
    width = min(max(context.parameters.width, 300), 2400)
    return (width // 2 if width >= TWO_COLUMNS_WIDTH else width) - CARD_PADDING


def sum_steps(servers: Iterable[Sequence[Sample]], line: Line, now_s: float) -> dict[int, float]:
    """Return the sum over the servers in each step that has data. Step 0 ends now."""
    sums: dict[int, float] = {}
    for samples in servers:
        values: dict[int, list[float]] = {}
        for before, after in pairwise(samples if line.is_counter else [*samples[:1], *samples]):
            value = getattr(after, line.field)
            if line.is_counter:
                earlier = getattr(before, line.field)
                value = (value - earlier if value >= earlier else value) / (after.time_s - before.time_s)
            values.setdefault(int(max(now_s - after.time_s, 0) // STEP_S), []).append(value)
        for step, found in values.items():
            sums[step] = sums.get(step, 0) + sum(found) / len(found)
    return {step: value for step, value in sums.items() if step * STEP_S < HISTORY_S}


def build_charts(context: Context, names: Iterable[str], *metrics: Metric) -> list[Chart]:
    """Draw the sums over these servers."""
    servers, now_s = [context.history.samples(name) for name in names], context.seen.now_s
    return [
        _draw(metric, [sum_steps(servers, line, now_s) for line in metric.lines], card_width(context))
        for metric in metrics
    ]


def _round_up(value: float, base: int) -> float:
    """Return the next number that `_TICKS` divides into round steps."""
    unit = base ** math.floor(math.log(max(value / _TICKS, 1), base))
    steps = (1, 2, 5, 10, 20, 50, 100, 200, 500, base)
    return float(_TICKS * unit * next((step for step in steps if _TICKS * unit * step >= value), base))


def _draw(metric: Metric, lines: Sequence[dict[int, float]], width: int) -> Chart:
    oldest = max((step for sums in lines for step in sums), default=0)
    minutes = next(span for span in _SPANS_MINUTES if span * 60 >= oldest * STEP_S)
    peak = max((value for sums in lines for value in sums.values()), default=0)
    if not any(lines):
        return Chart(metric.title, "", ["No heartbeat has arrived yet."])
    top = _round_up(peak, 1024 if metric.format is format_bytes else 1000)
    layout = {"margin": 6, "margin_left": 14, "margin_right": 12, "show_legend": False, "show_dots": False}
    chart = pygal.XY(width=width, height=HEIGHT, xrange=(-minutes, 0), range=(0, top), css=(), js=(), **layout)
    shares = [tick / _TICKS for tick in range(_TICKS + 1)]
    chart.x_labels = [
        {"value": -minutes * at, "label": f"{minutes * at:g} min" if at else "now"} for at in shares[::-1]
    ]
    chart.y_labels = [{"value": top * share, "label": metric.format(top * share)} for share in shares]
    for sums in lines:
        # A line needs two points, so a single step is drawn over its length.
        points = [(-step * STEP_S / 60, sums.get(step)) for step in range(oldest + 1)]
        chart.add("", points + [(-STEP_S / 60, sums.get(0, 0))] * (oldest == 0), allow_interruptions=True)
    values = [
        ", ".join(
            f"{line.label}: {metric.format(sums[step])}"
            for line, sums in zip(metric.lines, lines, strict=True)
            if step in sums
        )
        for step in range(minutes * 60 // STEP_S + 1)
    ]
    legend = [
        f"{line.label}: {metric.format(sums[min(sums)])} now, {metric.format(max(sums.values()))} at most"
        for line, sums in zip(metric.lines, lines, strict=True)
        if sums
    ]
    return Chart(metric.title, _keep_only_shapes(chart.render()), legend, values, STEP_S)


def _keep_only_shapes(svg: bytes) -> str:
    """Remove the library's script, styles and tooltips. The page has its own, and its policy allows no others."""
    root = fromstring(svg)
    for parent in list(root.iter()):
        parent.tag = parent.tag.rpartition("}")[2]
        parent[:] = [each for each in parent if not each.tag.endswith(("defs", "title")) and "style" not in each.attrib]
    root.set("xmlns", "http://www.w3.org/2000/svg")
    return tostring(root, encoding="unicode")
