"""Runs `bench.scale consumers` at one size on three servers, without a time budget.

python -m bench.many_consumers [--server ours|theirs] [--consumers 10000] [--at-once 64] [--idle-seconds 10]
"""

from __future__ import annotations

import math
import sys

from bench.jetstream.entry_point import build_parser, positive
from bench.scale import dimensions
from bench.scale.command_line import run
from bench.scale.measurement import Plan


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = build_parser(__doc__)
    parser.add_argument("--consumers", type=positive, default=10_000)
    parser.add_argument("--at-once", type=positive, default=64, help="number of concurrent requests")
    parser.add_argument("--idle-seconds", type=float, default=10.0)
    options = parser.parse_args()
    plan = Plan(
        dimension=dimensions.consumers(),
        replicas=3,
        in_flight=options.at_once,
        idle_seconds=options.idle_seconds,
        create_seconds_max=math.inf,
    )
    return run(plan, [options.consumers], only=options.server)


if __name__ == "__main__":
    sys.exit(main())
