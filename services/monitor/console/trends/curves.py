"""Turns the samples of one or more servers into the values of a chart's line."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

from natsfleet.monitor.console.trends.followed import Figures
from natsfleet.monitor.system.history import Sample
from natsfleet.monitor.system.series import HISTORY_S, SPACING_S

STEP_S: Final = 20
"""Two heartbeats long, so that each running server has a sample in each step."""

Samples: TypeAlias = Sequence[Sample | Figures]


class Line(NamedTuple):
    """A field of `Sample` or `Figures`. A counter is shown as a rate per second."""

    field: str
    label: str
    is_counter: bool = False


class Total(NamedTuple):
    """A sum over servers. Unless it `is_complete`, it lacks a server whose value is unknown."""

    known: float
    is_complete: bool


class Curve(NamedTuple):
    """`peaks` has the highest values of each step that has data. Step 0 ends now."""

    peaks: dict[int, Total]
    latest: Total


class _Point(NamedTuple):
    time_s: float
    value: float


def build_curve(servers: Iterable[Samples], line: Line, now_s: float) -> Curve:
    """Return the sums over the servers."""
    series = [_list_points(samples, line) for samples in servers]
    peaks = [_find_peaks(points, now_s) for points in series]
    # A server may not have existed before its first sample.
    first_steps = [max(each, default=math.inf) for each in peaks]
    totals = dict[int, Total]()
    for step in {step for each in peaks for step in each}:
        values = [each.get(step, math.nan) for each, first in zip(peaks, first_steps, strict=True) if step <= first]
        totals[step] = _add(values)
    return Curve(totals, _add([_find_latest(points, now_s) for points in series]))


def _add(values: Sequence[float]) -> Total:
    known = [value for value in values if not math.isnan(value)]
    return Total(sum(known), is_complete=len(known) == len(values))


def _list_points(samples: Samples, line: Line) -> list[_Point]:
    if not line.is_counter:
        return [_Point(each.time_s, getattr(each, line.field)) for each in samples]
    points = list[_Point]()
    for at in range(1, len(samples)):
        before = samples[at - 1]
        after = samples[at]
        # The newest interval is short and will be replaced, so a peak that only it has would shrink later.
        if at > 1 and after.time_s - before.time_s < SPACING_S:
            before = samples[at - 2]
        earlier = getattr(before, line.field)
        later = getattr(after, line.field)
        increase = later if later < earlier else later - earlier  # A restart resets a counter.
        points.append(_Point(after.time_s, increase / (after.time_s - before.time_s)))
    return points


def _find_peaks(points: Iterable[_Point], now_s: float) -> dict[int, float]:
    peaks = dict[int, float]()
    for time_s, value in points:
        step = int(max(now_s - time_s, 0) // STEP_S)
        if not math.isnan(value) and step * STEP_S < HISTORY_S:
            peaks[step] = max(value, peaks.get(step, value))
    return peaks


def _find_latest(points: Sequence[_Point], now_s: float) -> float:
    if points and points[-1].time_s > now_s - STEP_S:
        return points[-1].value
    return math.nan
