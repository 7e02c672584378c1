"""Draws seeded samples of tests. `SAMPLE_SEED` draws other ones.

The sample of a test with the marker `matrix` has every value of every parameter at least once. The other combinations
get the marker `long`, so only `make faults` runs them. `--share` runs a percentage of the tests that are selected.
"""

import math
import os
import random
from collections import defaultdict

import pytest

SEED = os.environ.get("SAMPLE_SEED", "1")


def keep_share(config, items):
    """Deselect the tests that are not in the share."""
    drawn = set(draw_share([item.nodeid for item in items], config.getoption("--share")))
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in drawn])
    items[:] = [item for item in items if item.nodeid in drawn]


def draw_share(names, percent):
    """Return this percentage of the names, rounded up."""
    return random.Random(SEED).sample(sorted(names), math.ceil(len(names) * percent / 100))


def draw_sample(combinations, seed):
    """Return the names of few combinations that together have all values. `combinations` maps a name to a set of them."""
    names = sorted(combinations)
    random.Random(seed).shuffle(names)
    missing, sample = set().union(*combinations.values()), set()
    while missing:
        best = max(names, key=lambda name: len(combinations[name] & missing))
        sample.add(best)
        missing -= combinations[best]
    return sample


def mark_unsampled(items):
    """Give the marker `long` to the combinations that are not in their test's sample."""
    matrices = defaultdict(list)
    for item in items:
        if item.get_closest_marker("matrix") and not any(map(item.get_closest_marker, ("long", "real"))):
            matrices[item.nodeid.partition("[")[0]].append(item)
    for test, members in matrices.items():
        values = {item.name: {(key, repr(value)) for key, value in item.callspec.params.items()} for item in members}
        sample = draw_sample(values, f"{SEED} {test}")
        for item in members:
            if item.name not in sample:
                item.add_marker(pytest.mark.long)
