"""Measures one account's latency while another floods the API or replays a cold stream.

    python -m bench.noisy_neighbour [--replicas 1] [--backlog-mib 5120] [--load NAME ...] [--server ours|theirs]

The floods are bursts of stream info, or of requests to create a consumer that exists. The rounds of the replay share
the backlog between them, so each message is read once. Figures are medians of alternated rounds, and a probe that
fails counts as 5 s. The exit status is 1 if a round failed.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
from collections.abc import Generator, Sequence

from bench.jetstream.backlog import Backlog
from bench.jetstream.deployment import FAILURES, Deployment
from bench.jetstream.entry_point import build_parser, launches, positive
from bench.kit.prerequisites import load_generator
from bench.kit.servers import LaunchSpec
from bench.noisy_neighbour import loads
from bench.noisy_neighbour.loads import Plan, Round
from bench.noisy_neighbour.report import RoundsByServer, format_table


def _run_rounds(launch: LaunchSpec, plan: Plan, load: str, *, replicas: int) -> Generator[Round, None, None]:
    """Run one round whenever the next is asked for."""
    numbers = itertools.count()
    while True:
        with Deployment(launch, generator=load_generator(), replicas=replicas, config=loads.CONFIG) as deployment:
            loads.prepare(deployment, plan, load)
            while load not in loads.FLOODS:
                yield loads.measure(deployment, plan, load, next(numbers))
            flooded = loads.measure(deployment, plan, load, next(numbers))
        # Flooded servers are stopped first, or they would work through their queues during the other side's round.
        yield flooded


def compare(chosen: Sequence[LaunchSpec], plan: Plan, load: str, *, replicas: int, rounds: int) -> RoundsByServer:
    """Run the rounds of one load. A server's first failure is printed, and ends its rounds."""
    results: dict[str, list[Round]] = {launch.label: [] for launch in chosen}
    with contextlib.ExitStack() as stack:
        sides = {
            launch.label: stack.enter_context(contextlib.closing(_run_rounds(launch, plan, load, replicas=replicas)))
            for launch in chosen
        }
        for number in range(rounds):
            for label in [label for label in sides if len(results[label]) == number]:
                try:
                    results[label].append(next(sides[label]))
                except FAILURES as failure:
                    print(f"{load}, {label}, round {number + 1}: {failure}", file=sys.stderr)
    return results


def main() -> int:
    """Run the command and return its exit status."""
    parser = build_parser(__doc__)
    parser.add_argument("--load", choices=loads.LOADS, nargs="+", default=loads.LOADS)
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=1)
    parser.add_argument("--rounds", type=positive, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="length of a quiet or flooded round")
    parser.add_argument("--burst", type=positive, default=50_000, help="requests that a flood sends at once")
    parser.add_argument("--backlog-mib", type=positive, default=5120)
    parser.add_argument("--size", type=positive, default=8192, help="payload bytes of a message in the backlog")
    parser.add_argument("--probes-per-second", type=positive, default=250, help="of each kind")
    options = parser.parse_args()
    messages = max(1, options.backlog_mib * 2**20 // options.size // options.rounds)
    plan = Plan(
        seconds=options.seconds,
        burst=options.burst,
        backlog=Backlog(parts=options.rounds, messages=messages, size=options.size),
        probes_per_second=options.probes_per_second,
    )
    with launches(options.server) as chosen:
        by_load = {
            load: compare(chosen, plan, load, replicas=options.replicas, rounds=options.rounds) for load in options.load
        }
    print(format_table(by_load))
    return int(any(len(rounds) < options.rounds for by_server in by_load.values() for rounds in by_server.values()))
