"""Fuzz the parsers for a given time, or reproduce one case."""

from __future__ import annotations

import argparse
import random
import sys
import time
import traceback
from collections.abc import Sequence

from tests.fuzz.runner import FindingError, Run
from tests.fuzz.targets import TARGETS, open_target


def fuzz(runs: Sequence[Run], *, seconds: float) -> int:
    """Share the time among the parsers by weight. Print each distinct finding, and return their number."""
    places: set[str] = set()
    deadline = time.monotonic() + seconds
    while True:
        run = min(runs, key=lambda run: run.cpu_s / run.parser.weight)
        try:
            run.step()
        except FindingError as finding:
            if finding.place not in places:
                places.add(finding.place)
                traceback.print_exception(finding, limit=-6, file=sys.stdout)
                print(flush=True)
        if time.monotonic() >= deadline:
            return len(places)


def report(runs: Sequence[Run], *, target: str, findings: int) -> None:
    print(f"{'parser':<24}{'cases':>10}{'accepted':>10}")
    for run in runs:
        print(f"{run.parser.name:<24}{run.cases:>10}{run.accepted:>10}")
    cases, cpu_s = sum(run.cases for run in runs), sum(run.cpu_s for run in runs)
    print(f"{target}: {cases} cases in {cpu_s:.0f} s of CPU time, {findings} findings", flush=True)


def main() -> int:
    command = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    command.add_argument("target", nargs="?", choices=TARGETS, help="default: each in turn")
    command.add_argument("--seconds", type=float, default=300, help="per target (default: %(default)s)")
    command.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="default: random")
    command.add_argument("--parser", help="run only this parser of the target")
    command.add_argument("--case", type=int, help="run only this case of the parser")
    arguments = command.parse_args()
    failed = False
    for target in [arguments.target] if arguments.target else TARGETS:
        print(f"== {target}, seed {arguments.seed}", flush=True)
        with open_target(target) as parsers:
            chosen = [parser for parser in parsers if arguments.parser in (None, parser.name)]
            if not chosen:
                command.error(f"the parsers of {target} are {', '.join(parser.name for parser in parsers)}")
            runs = [
                Run(parser, target=target, seed=arguments.seed, first_case=arguments.case or 0) for parser in chosen
            ]
            for run in runs:
                run.check_seeds()
            findings = fuzz(runs, seconds=arguments.seconds if arguments.case is None else 0)
        report(runs, target=target, findings=findings)
        failed |= findings > 0
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
