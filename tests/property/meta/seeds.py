"""Run cluster simulations by seed."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.property.meta.raft_model import InvariantError
from tests.property.meta.simulation import RunStats, simulate

REPRO_COMMAND = "python -m tests.property.meta --log --seed"


def run_seeds(seeds: Iterable[int], *, on_log: Callable[[str], None] = lambda line: None) -> RunStats:
    """Return the combined statistics. Fail on the first invariant violation, with a command to reproduce it."""
    total = RunStats()
    for seed in seeds:
        violation = ""
        with tempfile.TemporaryDirectory() as directory:
            try:
                total.add(simulate(seed, Path(directory), on_log=on_log))
            except* InvariantError as errors:
                violation = str(first_exception(errors))
        if violation:  # Within `except*`, early releases of Python 3.11 would wrap the error in a group.
            raise AssertionError(f"seed {seed}: {violation}\nreproduce with: {REPRO_COMMAND} {seed}")
    return total


def first_exception(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first leaf exception of a nested group."""
    inner = group.exceptions[0]
    return first_exception(inner) if isinstance(inner, BaseExceptionGroup) else inner
