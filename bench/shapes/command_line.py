"""Measures every JetStream operation against streams that are large in one respect.

    python -m bench.shapes [--scale 0.1] [--replicas 3] [--server ours] [--shape subjects] [--operation 'purge-*']

`--scale`, `--shape` and `--operation` may be repeated. The exit status is 1 if a cell failed or misses a line.
"""

from __future__ import annotations

import argparse
import fnmatch
import itertools
import shlex
from collections.abc import Sequence
from pathlib import Path

import msgspec

from bench.jetstream.entry_point import build_parser, launches
from bench.kit.servers import LaunchSpec
from bench.shapes import report
from bench.shapes.catalogue import OPERATIONS
from bench.shapes.results import Cell, find_misses
from bench.shapes.runner import FILL, Plan, measure
from bench.shapes.shapes import SHAPES

SCALES = (0.1, 1.0)


def _above_zero(text: str) -> float:
    if not 0 < (number := float(text)) < float("inf"):
        raise argparse.ArgumentTypeError(f"{text}: must be above 0")
    return number


def _build_parser() -> argparse.ArgumentParser:
    parser = build_parser(__doc__)
    parser.add_argument("--scale", type=_above_zero, action="append", help="1 is the full size (default: 0.1 and 1)")
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=1)
    parser.add_argument("--shape", choices=SHAPES, action="append")
    parser.add_argument("--operation", metavar="PATTERN", action="append", help="a name, or a pattern as in the shell")
    parser.add_argument("--timeout", type=_above_zero, default=120.0, help="seconds for one operation (default: 120)")
    parser.add_argument("--settle", type=_above_zero, default=10.0, help="seconds for deferred work (default: 10)")
    parser.add_argument(
        "--ours", metavar="CMD", default="", help="command that starts natsfleet, instead of a release build"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="also save the cells, after each one")
    parser.add_argument("--list", action="store_true", help="print the names of the operations")
    return parser


def _run_plan(plan: Plan, servers: Sequence[LaunchSpec], cells: list[Cell], json_file: Path | None) -> None:
    """Append to `cells`. nats-server runs first, so that each line of natsfleet can be marked when it is printed."""
    lookups = {each.name for each in plan.operations if each.is_prefix_lookup}
    theirs: dict[str, Cell] = {}
    for launch in sorted(servers, key=lambda each: each.label == "ours"):
        for cell in measure(launch, plan):
            if launch.label == "ours":
                misses = find_misses(cell, theirs.get(cell.operation), is_prefix_lookup=cell.operation in lookups)
                cell = msgspec.structs.replace(cell, misses=misses)
            else:
                theirs[cell.operation] = cell
            cells.append(cell)
            if cell.operation == FILL:
                print(report.format_heading(cell))
            print(report.format_line(cell), flush=True)
            if json_file:
                json_file.write_bytes(msgspec.json.format(msgspec.json.encode(cells)) + b"\n")


def main() -> int:
    """Run the benchmark, print the results and return the exit status."""
    parser = _build_parser()
    options = parser.parse_args()
    patterns, names = options.operation or ["*"], [each.name for each in OPERATIONS]
    for pattern in patterns:
        if not fnmatch.filter([FILL, *names], pattern):
            parser.error(f"no operation matches {pattern!r}; --list prints their names")
    operations = [each for each in OPERATIONS if any(fnmatch.fnmatch(each.name, pattern) for pattern in patterns)]
    if options.list:
        print(*(each.name for each in operations), sep="\n")
        return 0
    cells: list[Cell] = []
    with launches(options.server, ours=shlex.split(options.ours)) as servers:
        for shape, scale in itertools.product(options.shape or SHAPES, options.scale or SCALES):
            plan = Plan(
                shape=shape,
                scale=scale,
                replicas=options.replicas,
                operations=operations,
                timeout_s=options.timeout,
                settle_s=options.settle,
            )
            _run_plan(plan, servers, cells, options.json)
    print(f"\n{report.format_summary(cells)}")
    return int(any(cell.problem or cell.misses for cell in cells))
