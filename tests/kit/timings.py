"""A pytest plugin that records the wall and CPU time of each test in the file that `TEST_TIMES` names.

Each line has the wall seconds, the CPU seconds and the test's ID, separated by tabs. Both times include the fixtures, so
a shared server's start counts for the first test that uses it. The CPU time is that of pytest's worker and of all the
processes below it. It lacks a process that has outlived its parent, unless the fork server has adopted it.
"""

import os
import time
from contextlib import suppress

import pytest

FILE_VARIABLE = "TEST_TIMES"
CLOCK_TICKS = os.sysconf("SC_CLK_TCK")


def read(path):
    with open(path, "rb", buffering=0) as file:
        return file.read()


def tree_cpu_s(pid):
    """Return the CPU time of a process and its descendants, including those that have been waited for."""
    ticks, pids = 0, [pid]
    for each in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just exited
            ticks += sum(map(int, read(f"/proc/{each}/stat").rpartition(b")")[2].split()[11:15]))
            for thread in os.listdir(f"/proc/{each}/task"):
                pids += map(int, read(f"/proc/{each}/task/{thread}/children").split())
    return ticks / CLOCK_TICKS


def read_wall_times(path):
    """Return the wall seconds of each test in a file that this plugin has written."""
    rows = (line.split("\t", 2) for line in path.read_text().splitlines())
    return {test: float(wall_s) for wall_s, _, test in rows}


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    if not (path := os.environ.get(FILE_VARIABLE)):
        return (yield)
    start_s, start_cpu_s = time.monotonic(), tree_cpu_s(os.getpid())
    try:
        return (yield)
    finally:
        wall_s, cpu_s = time.monotonic() - start_s, max(tree_cpu_s(os.getpid()) - start_cpu_s, 0)
        with open(path, "a") as file:  # one write, so the workers' lines do not mix
            file.write(f"{wall_s:.2f}\t{cpu_s:.2f}\t{item.nodeid[:200]}\n")
