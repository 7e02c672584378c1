"""Cluster soak test: kills servers and churns clients while verifying routing.

    python -m bench.soak --minutes 30 --ours 2 --real 2 [--seed N] [--logs DIRECTORY]

After each fault it waits for all routes, then checks each server's remote interest and the actual deliveries against
the clients' subscriptions. On the first mismatch it prints the seed and history, saves the server logs in DIRECTORY and
exits with status 1.
"""

from __future__ import annotations

import argparse
import random
import sys
import traceback
from pathlib import Path

import trio

from tests.cluster.soak.runner import Plan, soak


def main() -> int:
    """Run the command and return its exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.soak", description="Run a cluster soak test with fault injection."
    )
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--ours", type=int, default=2, help="number of natsfleet servers")
    parser.add_argument("--real", type=int, default=2, help="number of nats-server instances")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 31))
    parser.add_argument(
        "--logs", type=Path, default=Path("bench/results/soak"), help="directory for logs after a failure"
    )
    options = parser.parse_args()
    plan = Plan(
        seed=options.seed, seconds=options.minutes * 60, ours=options.ours, real=options.real, logs=options.logs
    )
    print(f"seed {plan.seed}, {plan.ours} natsfleet and {plan.real} nats-server instances", flush=True)
    try:
        outcome = trio.run(lambda: soak(plan, report=lambda text: print(text, flush=True)))
    except Exception:
        traceback.print_exc()
        return 1
    print(outcome)
    return 0


if __name__ == "__main__":
    sys.exit(main())
