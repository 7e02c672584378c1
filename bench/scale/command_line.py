"""Measures how costs grow with the number of streams, or of consumers on one stream.

    python -m bench.scale streams [--sizes 1000 10000] [--replicas 3] [--server ours|theirs]
    python -m bench.scale consumers [--sizes 5000 50000] [--replicas 3] [--server ours|theirs]

Each size gets new servers. CPU and memory (PSS) are summed over them. A server that exceeds the time or memory budget
is measured at the size that it reached, and larger sizes are left out. The exit status is 1 if natsfleet did not reach
a size or deliver a figure.
"""

from __future__ import annotations

from collections.abc import Sequence

from bench.jetstream.entry_point import build_parser, launches, positive
from bench.scale import dimensions
from bench.scale.measurement import MEBIBYTE, Measurement, Plan, measure
from bench.scale.report import format_table


def run(plan: Plan, sizes: Sequence[int], *, only: str | None) -> int:
    """Print the table and return the exit status."""
    measurements: list[Measurement] = []
    with launches(only) as chosen:
        for launch in chosen:
            for size in sorted(sizes):
                measurements.append(measure(launch, plan, size))
                if measurements[-1].reached < size:
                    break
    print(format_table(f"{plan.dimension.noun.capitalize()}s at R{plan.replicas}", measurements))
    return int(any(one.problems for one in measurements if one.label == "ours"))


def main() -> int:
    """Run the command and return its exit status."""
    defaults = Plan(dimension=dimensions.consumers(), replicas=3)
    parser = build_parser(__doc__)
    parser.add_argument("dimension", choices=["streams", "consumers"])
    parser.add_argument("--sizes", type=positive, nargs="+", metavar="N")
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=defaults.replicas)
    parser.add_argument("--at-once", type=positive, default=defaults.in_flight, help="concurrent creates")
    parser.add_argument("--seconds", type=float, default=defaults.operation_seconds, help="time per kind of operation")
    parser.add_argument("--idle-seconds", type=float, default=defaults.idle_seconds)
    parser.add_argument("--create-seconds-max", type=float, default=defaults.create_seconds_max)
    parser.add_argument("--recover-seconds-max", type=float, default=defaults.recover_seconds_max)
    parser.add_argument("--memory-mib-max", type=positive, default=defaults.memory_bytes_max // MEBIBYTE)
    options = parser.parse_args()
    plan = Plan(
        dimension=dimensions.streams(options.replicas) if options.dimension == "streams" else dimensions.consumers(),
        replicas=options.replicas,
        in_flight=options.at_once,
        operation_seconds=options.seconds,
        idle_seconds=options.idle_seconds,
        create_seconds_max=options.create_seconds_max,
        recover_seconds_max=options.recover_seconds_max,
        memory_bytes_max=options.memory_mib_max * MEBIBYTE,
    )
    return run(plan, options.sizes or plan.dimension.default_sizes, only=options.server)
