"""Nodes converge on the same streams and placements despite crashes and partitions.

For a longer run, use `python -m tests.property.meta --runs 1000`.
"""

from __future__ import annotations

import secrets

from tests.property.meta.seeds import run_seeds

REGRESSION_SEEDS = (110, 9138, 3315519209)
"""Seeds that previously exposed bugs."""
RUNS = 4


def test_regression_seeds_converge() -> None:
    run_seeds(REGRESSION_SEEDS)


def test_random_seeds_converge() -> None:
    first = secrets.randbits(32)
    total = run_seeds(range(first, first + RUNS))
    # Guard against a simulation that makes no progress.
    assert total.acknowledged > RUNS and total.entries > 5 * RUNS, total
