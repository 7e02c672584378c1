"""A pytest plugin that gives the workers of `--dist loadfile` batches of tests from one queue, longest first.

A batch has tests of one file, so that they share its fixtures. Their durations are those of earlier runs, in the file that
`EARLIER_TEST_TIMES` names.
"""

import os
from dataclasses import dataclass
from pathlib import Path

import pytest
from xdist.scheduler import LoadScopeScheduling

from tests.kit.timings import read_wall_times

BATCH_MAX_S = 60
ESTIMATES_S = {"tests/operations": 5, "tests/durability": 4, "tests/faults": 4, "tests/cluster": 1, "tests/unit": 0.05}
"""The duration of a test that has not run yet, by folder."""
DEFAULT_ESTIMATE_S = 0.5


@dataclass(eq=False)
class Batch:
    duration_s: float = 0


def divide(tests, earlier_s):
    """Return the batch of each test."""
    batches, latest = {}, {}
    for test in tests:
        file = test.partition("::")[0]
        duration_s = earlier_s.get(test, ESTIMATES_S.get("/".join(file.split("/")[:2]), DEFAULT_ESTIMATE_S))
        if file not in latest or latest[file].duration_s + duration_s > BATCH_MAX_S:
            latest[file] = Batch()
        latest[file].duration_s += duration_s
        batches[test] = latest[file]
    return batches


class LongestFirst(LoadScopeScheduling):
    def schedule(self):
        if self.collection is None:
            path = os.environ.get("EARLIER_TEST_TIMES")
            tests = next(iter(self.registered_collections.values()))
            self._batches = divide(tests, read_wall_times(Path(path)) if path else {})
        super().schedule()

    def _split_scope(self, nodeid):
        return self._batches[nodeid]

    def _assign_work_unit(self, node):
        self.workqueue.move_to_end(max(self.workqueue, key=lambda batch: batch.duration_s), last=False)
        super()._assign_work_unit(node)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return LongestFirst(config, log) if config.getoption("dist") == "loadfile" else None
