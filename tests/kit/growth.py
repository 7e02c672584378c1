"""Checks that the cost of a workload is linear in its size, by comparing the sizes n and 10n.

A workload is measured in stages, so that a cheap quadratic stage cannot hide behind an expensive linear one. Counting
calls is exact but sees only Python. CPU time also sees C and Rust, and other processes do not add to it, but they slow
it down through shared caches. Its limit is therefore generous, and the lowest of several measurements counts.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, TypeVar

from natsfleet.shared.process.garbage import gc_paused
from tests.kit.call_counts import count_calls

T = TypeVar("T")

FACTOR: Final = 10
CALLS_RATIO_MAX: Final = 13
CPU_RATIO_MAX: Final = 30
"""Linear work gives a ratio of 10, n log n about 14, and quadratic work 100."""
CPU_FLOOR_S: Final = 0.005
"""A stage that takes less at 10n is too short to judge."""
CPU_ATTEMPTS: Final = 5


class Meter:
    """Records the CPU time of each stage of a workload, or its calls if `counts_calls` is set."""

    def __init__(self, *, counts_calls: bool = False) -> None:
        self._counts_calls = counts_calls
        self.costs: dict[str, float] = {}

    def run(self, stage: str, action: Callable[[], T]) -> T:
        """Measure `action` as `stage` and return its result."""
        if self._counts_calls:
            results: list[T] = []
            self.costs[stage] = count_calls(lambda: results.append(action()))
            return results[0]
        with gc_paused():
            start_s = time.process_time()
            result = action()
            self.costs[stage] = time.process_time() - start_s
        return result


Workload = Callable[[int, Meter], object]
"""Does the work for a list of the given length."""


class CpuSamples:
    """The lowest CPU time of each stage at n and at 10n."""

    def __init__(self, *, floor_s: float = CPU_FLOOR_S) -> None:
        self._floor_s = floor_s
        self._small: dict[str, float] = {}
        self._large: dict[str, float] = {}

    def add(self, small: Meter, large: Meter) -> None:
        """Add one measurement of each size."""
        for lowest, meter in ((self._small, small), (self._large, large)):
            for stage, cost in meter.costs.items():
                lowest[stage] = min(cost, lowest.get(stage, cost))

    def excess(self) -> list[str]:
        """Describe the stages that grow too fast."""
        return [
            f"{stage}: {self._small[stage] * 1e3:.1f} ms at n, {large_s * 1e3:.1f} ms at {FACTOR}n"
            for stage, large_s in self._large.items()
            if large_s > max(CPU_RATIO_MAX * self._small[stage], self._floor_s)
        ]


def measure(workload: Workload, size: int, *, counts_calls: bool = False) -> Meter:
    """Run a workload once."""
    meter = Meter(counts_calls=counts_calls)
    workload(size, meter)
    return meter


def assert_linear(workload: Workload, size: int) -> None:
    """Compare the CPU time at `size` and ten times that, and the calls at a tenth of those sizes."""
    measure(workload, 2)  # lazy imports would inflate the first measurement
    small, large = (measure(workload, each, counts_calls=True).costs for each in (size // FACTOR, size))
    excess = [
        f"{stage}: {small[stage]} calls at n, {calls} at {FACTOR}n"
        for stage, calls in large.items()
        if calls > CALLS_RATIO_MAX * small[stage]
    ]
    assert not excess, excess
    samples = CpuSamples()
    for _ in range(CPU_ATTEMPTS):
        samples.add(measure(workload, size), measure(workload, FACTOR * size))
        if not samples.excess():
            break
    assert not samples.excess(), samples.excess()
