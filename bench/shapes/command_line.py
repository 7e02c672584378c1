"""Measures every JetStream operation against streams that are large in one respect.

    python -m bench.shapes [--scale 0.1] [--replicas 3] [--server ours] [--shape subjects] [--operation 'purge-*']

`--scale`, `--shape` and `--operation` may be repeated. The exit status is 1 if a cell failed or misses a limit.
"""

from __future__ import annotations

import argparse
import fnmatch
import functools
import itertools
import shlex

from bench.jetstream.entry_point import build_parser, launches
from bench.kit.cell_sheet import SCALES, Sheet, add_cell_options
from bench.kit.cells import FILL, Cell
from bench.shapes.catalogue import OPERATIONS
from bench.shapes.results import COLUMNS, find_misses
from bench.shapes.runner import Plan, measure
from bench.shapes.shapes import SHAPES


def _build_parser() -> argparse.ArgumentParser:
    parser = build_parser(__doc__)
    add_cell_options(parser)
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=1)
    parser.add_argument("--shape", choices=SHAPES, action="append")
    parser.add_argument("--operation", metavar="PATTERN", action="append", help="a name, or a pattern as in the shell")
    parser.add_argument("--list", action="store_true", help="print the names of the operations")
    return parser


def _find_misses(ours: Cell, theirs: Cell | None) -> tuple[str, ...]:
    is_lookup = any(each.is_prefix_lookup and each.name == ours.operation for each in OPERATIONS)
    return find_misses(ours, theirs, is_prefix_lookup=is_lookup)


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
    sheet = Sheet(COLUMNS, _find_misses, json_file=options.json)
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
            sheet.measure(servers, functools.partial(measure, plan=plan))
    return sheet.finish(allows_marks=options.allow_marks)
