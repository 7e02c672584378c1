"""Counts the operations that fail during step-downs, moves, scalings and rolling restarts, and finds the longest wait.

The cluster and its two clients are those of `python -m tests.faults.planned`. The Go client needs the Go toolchain.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import tempfile
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, TypeAlias, TypedDict

import trio

from bench.kit.markdown import MISSING, format_table
from bench.kit.prerequisites import our_command
from tests.faults.planned.clients import client_command, list_errors
from tests.faults.planned.events import planned_events
from tests.kit.servers import ServerKind


class Series(NamedTuple):
    """Several events of one kind. `event` is a method of `tests.faults.planned.events.Events`."""

    event: str
    times: int
    label: str


class Tally(TypedDict):
    """What a client reports about one operation."""

    count: int
    errors: dict[str, int]
    at_reconnect: int
    longest_s: float


Reports: TypeAlias = Mapping[str, Mapping[str, Tally]]
"""The tallies by client and operation."""

ALL_SERIES = (
    Series("step_down", 40, "step-downs"),
    Series("move", 12, "moves"),
    Series("scale", 12, "scalings"),
    Series("rolling_restart", 2, "rolling restarts"),
)
SERVERS = {"natsfleet": ServerKind.NATSFLEET, "nats-server": ServerKind.NATS_SERVER}
HEADER = ("Events", "Server", "Failed operations", "Failed at a reconnect", "Longest wait")


async def run_series(kind: ServerKind, series: Series, commands: Mapping[str, Sequence[str]]) -> Reports:
    """Run the events in a new cluster."""
    with tempfile.TemporaryDirectory() as folder:
        async with planned_events(kind, Path(folder)) as events:
            return await events.run(series.event, series.times, commands)


def format_cells(reports: Reports) -> list[str]:
    """Return the figures of a row."""
    tallies = [tally for report in reports.values() for tally in report.values()]
    return [
        f"{sum(list_errors(reports).values()):,} of {sum(tally['count'] for tally in tallies):,}",
        f"{sum(tally['at_reconnect'] for tally in tallies):,}",
        f"{max(tally['longest_s'] for tally in tallies) * 1000:,.0f} ms",
    ]


def measure(kind: ServerKind, series: Series, commands: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the figures of a row. If nats-server does not get through the events, the row says so."""
    try:
        with contextlib.redirect_stdout(sys.stderr):  # the times of the events, and the servers' logs
            return format_cells(trio.run(run_series, kind, series, commands))
    except Exception:
        if kind is ServerKind.NATSFLEET:
            raise
        traceback.print_exc()
        return ["the run has failed", MISSING, MISSING]


def main() -> None:
    """Print the table."""
    argparse.ArgumentParser(prog="python -m bench.planned_events", description=__doc__).parse_args()
    our_command()  # replaces a test build of the engine
    commands = {name: client_command(name) for name in ("nats.go", "nats-py")}
    rows = [
        [f"{series.times} {series.label}", server, *measure(kind, series, commands)]
        for series in ALL_SERIES
        for server, kind in SERVERS.items()
    ]
    print(format_table(HEADER, rows))


if __name__ == "__main__":
    main()
