"""What a run has measured, and the tables that show it. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from bench.kit.markdown import MISSING, SERVER_NAMES, format_columns, format_figure, format_table

TRAFFIC_GROWTH_MAX: Final = 1.25
"""One more ping or heartbeat may fall into one of two idle periods."""


class Phase(NamedTuple):
    """`seconds` and `cpu_s` include `complete_s`, the wait for the copies and mirrors, which an outage does not have."""

    name: str
    seconds: float
    cpu_s: float
    memory_bytes: int
    link_bytes: int
    """What the link of the first site has carried. That site is never cut off."""
    complete_s: float | None


class Footprint(NamedTuple):
    """What one real site has learned, and what its idle link carries, in a fleet of `sites`."""

    sites: int
    subscriptions: int
    bytes_per_minute: float


@dataclass(slots=True)
class Results:
    phases: list[Phase] = field(default_factory=list)
    footprints: list[Footprint] = field(default_factory=list)
    figures: dict[str, str] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)


def find_growth(few: Footprint, many: Footprint) -> list[str]:
    """Describe what has grown with the number of sites."""
    has_grown = {
        "interest": many.subscriptions > few.subscriptions,
        "idle traffic": many.bytes_per_minute > TRAFFIC_GROWTH_MAX * few.bytes_per_minute,
    }
    return [f"a site's {name} has grown from {few} to {many}" for name, is_so in has_grown.items() if is_so]


_COLUMNS: Final[Mapping[str, Callable[[Phase], float | None]]] = {
    "Duration, s": lambda phase: phase.seconds,
    "CPU, s": lambda phase: phase.cpu_s,
    "Memory, MiB": lambda phase: phase.memory_bytes / (1 << 20),
    "One site's link, KiB": lambda phase: phase.link_bytes / (1 << 10),
    "Complete after, s": lambda phase: phase.complete_s,
}


def format_phases(runs: Mapping[str, Results]) -> str:
    """Each cell has the figure of every server."""
    by_name = [{phase.name: phase for phase in run.phases} for run in runs.values()]
    rows = []
    for name in dict.fromkeys(name for phases in by_name for name in phases):
        found = [phases.get(name) for phases in by_name]
        cells = ([format_figure(read(each)) if each else MISSING for each in found] for read in _COLUMNS.values())
        rows.append([name, *(MISSING if set(cell) == {MISSING} else " / ".join(cell) for cell in cells)])
    return format_table([" / ".join(SERVER_NAMES[label] for label in runs), *_COLUMNS], rows)


def format_figures(runs: Mapping[str, Results]) -> str:
    def describe(run: Results) -> dict[str, str]:
        interest = {
            f"A site's learned subscriptions, {each.sites:,} sites": each.subscriptions for each in run.footprints
        }
        traffic = {
            f"A site's idle bytes a minute, {each.sites:,} sites": each.bytes_per_minute for each in run.footprints
        }
        return {name: f"{value:,.0f}" for name, value in (interest | traffic).items()} | run.figures

    return format_columns("Figure", {SERVER_NAMES[label]: describe(run) for label, run in runs.items()})
