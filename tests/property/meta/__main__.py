"""Run cluster simulations for consecutive seeds: `python -m tests.property.meta [--seed S] [--runs N] [--log]`."""

from __future__ import annotations

import argparse
import secrets
import sys
import time

from tests.property.meta.seeds import run_seeds
from tests.property.meta.simulation import RunStats

FAILURES_MAX = 10


def main() -> int:
    """Run the simulations and print any failures."""
    parser = argparse.ArgumentParser(prog="python -m tests.property.meta")
    parser.add_argument("--seed", type=int, default=secrets.randbits(32))
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--log", action="store_true", help="print the node logs")
    args = parser.parse_args()
    total, failures, started = RunStats(), 0, time.monotonic()
    for seed in range(args.seed, args.seed + args.runs):
        try:
            total.add(run_seeds([seed], on_log=print if args.log else lambda line: None))
        except AssertionError as error:
            print(error, flush=True)
            failures += 1
            if failures == FAILURES_MAX:
                break
    seconds = time.monotonic() - started
    print(f"{args.runs} runs from seed {args.seed} in {seconds:.1f} s, {failures} failed: {total}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
