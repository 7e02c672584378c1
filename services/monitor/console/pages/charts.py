"""Charts of the last hour."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from natsfleet.monitor.console.pages.context import Context
from natsfleet.monitor.console.pages.drawing import draw_lines
from natsfleet.monitor.console.pages.layout import Chart
from natsfleet.monitor.console.pages.unknown import UNKNOWN, format_total
from natsfleet.monitor.console.trends.curves import STEP_S, Curve, Line, Total, build_curve
from natsfleet.monitor.console.trends.followed import Figures
from natsfleet.monitor.console.trends.recorder import COMPARED_CONSUMERS_MAX
from natsfleet.shared.problems.formatting import format_bytes, format_count

CARD_PADDING: Final = 34
COLUMNS_WIDTH: Final = 900
_SPANS_MINUTES: Final = (4, 12, 20, 40, 60)
_TICKS: Final = 4
HEIGHT: Final = 170


class Metric(NamedTuple):
    title: str
    lines: Sequence[Line]
    format: Callable[[float], str] = format_count
    empty: str = "No measurement has arrived yet."

    def format_total(self, total: Total) -> str:
        return format_total(total.known, is_complete=total.is_complete, formatter=self.format)


MESSAGES: Final = Metric(
    "Messages per second", [Line("in_msgs", "from clients", True), Line("out_msgs", "to clients", True)]
)
BYTES: Final = Metric(
    "Bytes per second", [Line("in_bytes", "from clients", True), Line("out_bytes", "to clients", True)], format_bytes
)
CONNECTIONS: Final = Metric("Connections", [Line("connections", "clients")])
STORAGE: Final = Metric("Streams on disk", [Line("storage", "all replicas")], format_bytes)
CPU: Final = Metric("CPU of all roles", [Line("cpu", "percent of a core")])
MEMORY: Final = Metric("Memory of all roles", [Line("memory", "resident")], format_bytes)


_STORED: Final = Line("in_msgs", "stored", True)
_NO_RATE: Final = "Recording has just begun. The first rate appears in a few seconds."
_NO_STATUS: Final = "The site has not reported it."
STREAM: Final = (
    Metric("Messages per second", [_STORED], empty=_NO_RATE),
    Metric("Size", [Line("size", "one replica")], format_bytes),
    Metric(
        "Largest backlog of a consumer",
        [Line("backlog", "undelivered")],
        empty=f"It is measured for streams with up to {COMPARED_CONSUMERS_MAX:,} consumers.",
    ),
)
CONSUMER: Final = (
    Metric(
        "Messages per second",
        [Line("out_msgs", "delivered", True), _STORED._replace(label="stored in the stream")],
        empty=_NO_RATE,
    ),
    Metric("Size of the stream", [Line("size", "one replica")], format_bytes),
    Metric("Backlog", [Line("backlog", "undelivered"), Line("unacknowledged", "unacknowledged")]),
)
LEAFNODE: Final = Metric(
    "Messages per second",
    [Line("in_msgs", "from it", True), Line("out_msgs", "to it", True)],
    empty=_NO_RATE,
)
SITE: Final = (
    LEAFNODE,
    Metric("Disk in use", [Line("size", "at the site")], format_bytes, _NO_STATUS),
    Metric("Backlog", [Line("backlog", "unsent messages")], empty="It is unknown."),
)


def card_width(context: Context, columns: int = 2) -> int:
    """Return the width of a section that takes one of the `columns`."""
    width = min(max(context.parameters.width, 300), 2400)
    return (width // columns if width >= COLUMNS_WIDTH else width) - CARD_PADDING


def build_charts(context: Context, names: Iterable[str], *metrics: Metric, height: int = HEIGHT) -> list[Chart]:
    """Draw the sums over these servers."""
    servers, now_s = [context.history.samples(name) for name in names], context.seen.now_s
    return [
        _draw(context, metric, [build_curve(servers, line, now_s) for line in metric.lines], columns=2, height=height)
        for metric in metrics
    ]


def build_trends(context: Context, samples: Sequence[Figures], *metrics: Metric) -> list[Chart]:
    """Draw the figures of a stream, a consumer or a site, side by side."""
    now_s = max([context.seen.now_s, *(each.time_s for each in samples[-1:])])
    if samples and samples[-1].is_unknown:
        metrics = tuple(metric._replace(empty="It is unknown, because no server reports it.") for metric in metrics)
    return [
        _draw(context, metric, [build_curve([samples], line, now_s) for line in metric.lines], columns=len(metrics))
        for metric in metrics
    ]


def _round_up(value: float, base: int) -> float:
    """Return the next number that `_TICKS` divides into round steps."""
    unit = base ** math.floor(math.log(max(value / _TICKS, 1), base))
    steps = (1, 2, 5, 10, 20, 50, 100, 200, 500) if base == 1000 else tuple(1 << power for power in range(10))
    return float(_TICKS * unit * next((step for step in steps if _TICKS * unit * step >= value), base))


def _draw(context: Context, metric: Metric, curves: Sequence[Curve], *, columns: int, height: int = HEIGHT) -> Chart:
    lines = [{step: total.known for step, total in curve.peaks.items()} for curve in curves]
    oldest = max((step for sums in lines for step in sums), default=0)
    minutes = next(span for span in _SPANS_MINUTES if span * 60 >= oldest * STEP_S)
    peak = max((value for sums in lines for value in sums.values()), default=0)
    if not any(lines):
        return Chart(metric.title, "", [metric.empty], columns=columns)
    top = _round_up(peak, 1024 if metric.format is format_bytes else 1000)
    shares, steps = [tick / _TICKS for tick in range(_TICKS + 1)], minutes * 60 // STEP_S
    svg = draw_lines(
        [{step: value / top for step, value in sums.items()} for sums in lines],
        steps=steps,
        x_labels=[f"{minutes * at:g} min" if at else "now" for at in shares[::-1]],
        y_labels=[metric.format(top * share) for share in shares],
        width=card_width(context, columns),
        height=height,
    )
    values = [
        ", ".join(
            f"{line.label}: {metric.format_total(curve.peaks[step])}"
            for line, curve in zip(metric.lines, curves, strict=True)
            if step in curve.peaks
        )
        for step in range(steps + 1)
    ]
    legend = [_summarize(metric, line, curve) for line, curve in zip(metric.lines, curves, strict=True)]
    return Chart(metric.title, svg, legend, values, STEP_S, columns)


def _summarize(metric: Metric, line: Line, curve: Curve) -> str:
    if not curve.peaks:
        return f"{line.label}: {UNKNOWN}"
    peak = max(total.known for total in curve.peaks.values())
    return f"{line.label}: {metric.format_total(curve.latest)} now, {metric.format(peak)} at most"
