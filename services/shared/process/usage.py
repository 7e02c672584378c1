"""Memory and CPU usage of this process. Linux only."""

from __future__ import annotations

import os
import time
from typing import Final

_SAMPLE_INTERVAL_NS: Final = 1_000_000_000
"""CPU usage is cached for this long."""


class ProcessUsage:
    """Measures this process. CPU usage is averaged between calls at least a second apart."""

    __slots__ = ("_cpu_ns", "_percent", "_sampled_ns")

    def __init__(self) -> None:
        self._sampled_ns = time.monotonic_ns()
        self._cpu_ns = time.process_time_ns()
        self._percent = 0.0

    def memory_bytes(self) -> int:
        """Return the resident set size."""
        try:
            with open("/proc/self/statm", "rb") as statm:
                return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        except (OSError, ValueError, IndexError):
            return 0

    def cpu_percent(self) -> float:
        """Return CPU usage as a percentage of one core, rounded to one decimal. May exceed 100."""
        now_ns = time.monotonic_ns()
        if now_ns - self._sampled_ns >= _SAMPLE_INTERVAL_NS:
            cpu_ns = time.process_time_ns()
            self._percent = round((cpu_ns - self._cpu_ns) * 100 / (now_ns - self._sampled_ns), 1)
            self._sampled_ns, self._cpu_ns = now_ns, cpu_ns
        return self._percent


def core_count() -> int:
    return os.cpu_count() or 1


def usable_cores() -> int:
    """Return the number of cores in this process's affinity mask."""
    return len(os.sched_getaffinity(0))
