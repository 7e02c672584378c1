"""Measures every event and monitoring endpoint against routers that are large in one respect.

    python -m bench.router_shapes [--scale 0.1] [--server ours] [--shape accounts] [--event 'reload-*']

`--scale`, `--shape` and `--event` may be repeated. The exit status is 1 if a cell failed or misses a target.
"""

from __future__ import annotations

import argparse
import dataclasses
import fnmatch
import functools
import itertools
import resource
import shlex

from bench.jetstream.entry_point import build_parser, launches
from bench.kit.cell_report import Columns
from bench.kit.cell_sheet import SCALES, Sheet, add_cell_options
from bench.kit.cells import FILL
from bench.router_shapes.events import EVENTS
from bench.router_shapes.runner import Plan, find_misses, measure
from bench.router_shapes.shapes import SHAPES, Shape

_COLUMNS = Columns(
    line=("times", "ms", "CPU ms", "memory MiB", "wait ms", "idle ms", "login ms"),
    table=("memory MiB", "wait ms", "idle ms", "login ms"),
)
_SPARE_DESCRIPTORS = 200


def _build_parser() -> argparse.ArgumentParser:
    parser = build_parser(__doc__)
    add_cell_options(parser)
    parser.add_argument("--shape", choices=SHAPES, action="append")
    parser.add_argument("--event", metavar="PATTERN", action="append", help="a name, or a pattern as in the shell")
    parser.add_argument("--list", action="store_true", help="print the names of the events")
    return parser


def _fit_descriptors(shape: Shape) -> Shape:
    """Raise the soft limit on descriptors, and leave out the clients that the hard limit has no room for."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    room = max(hard - _SPARE_DESCRIPTORS - shape.leafnodes, 1)
    if shape.clients > room:
        print(f"\nThe hard limit of {hard:,} descriptors allows only {room:,} of the {shape.clients:,} clients.")
    return dataclasses.replace(shape, clients=min(shape.clients, room))


def main() -> int:
    """Run the benchmark, print the results and return the exit status."""
    parser = _build_parser()
    options = parser.parse_args()
    patterns = options.event or ["*"]
    for pattern in patterns:
        if not fnmatch.filter([FILL, *(each.name for each in EVENTS)], pattern):
            parser.error(f"no event matches {pattern!r}; --list prints their names")
    events = [each for each in EVENTS if any(fnmatch.fnmatch(each.name, pattern) for pattern in patterns)]
    if options.list:
        print(*(each.name for each in events), sep="\n")
        return 0
    sheet = Sheet(_COLUMNS, find_misses, json_file=options.json)
    with launches(options.server, ours=shlex.split(options.ours)) as servers:
        for name, scale in itertools.product(options.shape or SHAPES, options.scale or SCALES):
            shape = _fit_descriptors(SHAPES[name](scale))
            plan = Plan(
                name=name, shape=shape, scale=scale, events=events, timeout_s=options.timeout, settle_s=options.settle
            )
            sheet.measure(servers, functools.partial(measure, plan=plan))
    return sheet.finish(allows_marks=options.allow_marks)
