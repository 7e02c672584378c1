"""What the commands of the benchmarks of shapes share: their options, and how they collect and print cells."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec

from bench.kit.cell_report import Columns, format_heading, format_line, format_summary
from bench.kit.cells import FILL, Cell
from bench.kit.servers import LaunchSpec

SCALES = (0.1, 1.0)


def _above_zero(text: str) -> float:
    if not 0 < (number := float(text)) < float("inf"):
        raise argparse.ArgumentTypeError(f"{text}: must be above 0")
    return number


def add_cell_options(parser: argparse.ArgumentParser) -> None:
    """Add `--scale`, `--timeout`, `--settle`, `--ours`, `--json` and `--allow-marks`."""
    parser.add_argument("--scale", type=_above_zero, action="append", help="1 is the full size (default: 0.1 and 1)")
    parser.add_argument("--timeout", type=_above_zero, default=120.0, help="seconds for one operation (default: 120)")
    parser.add_argument("--settle", type=_above_zero, default=10.0, help="seconds for deferred work (default: 10)")
    parser.add_argument(
        "--ours", metavar="CMD", default="", help="command that starts natsfleet, instead of a release build"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="also save the cells, after each one")
    parser.add_argument("--allow-marks", action="store_true", help="exit with 1 only if a cell of natsfleet has failed")


class Sheet:
    """The cells of one run. `find_misses` gets a cell of natsfleet, and that of nats-server if there is one."""

    def __init__(
        self, columns: Columns, find_misses: Callable[[Cell, Cell | None], tuple[str, ...]], *, json_file: Path | None
    ) -> None:
        self._columns = columns
        self._find_misses = find_misses
        self._json_file = json_file
        self._cells: list[Cell] = []

    def measure(self, servers: Sequence[LaunchSpec], measure: Callable[[LaunchSpec], Iterable[Cell]]) -> None:
        """Add the cells of one shape and scale. nats-server runs first, so that each line is marked when it is printed."""
        theirs: dict[str, Cell] = {}
        for launch in sorted(servers, key=lambda each: each.label == "ours"):
            for cell in measure(launch):
                if launch.label == "ours":
                    cell = msgspec.structs.replace(cell, misses=self._find_misses(cell, theirs.get(cell.operation)))
                else:
                    theirs[cell.operation] = cell
                self._cells.append(cell)
                if cell.operation == FILL:
                    print(format_heading(cell, self._columns), file=sys.stderr)
                print(format_line(cell, self._columns), file=sys.stderr, flush=True)
                if self._json_file:
                    self._json_file.write_bytes(msgspec.json.format(msgspec.json.encode(self._cells)) + b"\n")

    def finish(self, *, allows_marks: bool) -> int:
        """Print the tables and return the exit status."""
        print(f"\n{format_summary(self._cells, self._columns)}")
        if allows_marks:
            return int(any(cell.problem for cell in self._cells if cell.server == "ours"))
        return int(any(cell.problem or cell.misses for cell in self._cells))
