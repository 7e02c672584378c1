"""Measures the servers while a program other than the load generator gives them load."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bench.comparison.results import extract_metrics
from bench.kit import process_table


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolRun:
    """The duration of one run of a tool and the CPU time that it took."""

    seconds: float
    server_cpu_s: float
    busiest_thread_cpu_s: float
    server_wake_ups: int
    tool_cpu_s: float
    others_cpu_s: float

    def metrics(self, operations: int, **measured: float) -> dict[str, float]:
        """Return the metrics that the load generator would have reported for this run."""
        report = {
            "messages": operations,
            "seconds": self.seconds,
            "server_cpu_s": self.server_cpu_s,
            "busiest_thread_cpu_s": self.busiest_thread_cpu_s,
            "server_wake_ups": self.server_wake_ups,
            "generator_cpu_s": self.tool_cpu_s,
            "others_cpu_s": self.others_cpu_s,
        }
        return {**extract_metrics(report), **measured}


class ToolMeter:
    """Starts to measure when it is created. `read_tool_cpu_s` returns the CPU time that the tool has used so far."""

    def __init__(self, pids: Sequence[int], read_tool_cpu_s: Callable[[], float]) -> None:
        self._pids = pids
        self._read_tool_cpu_s = read_tool_cpu_s
        self._wake_ups = process_table.count_wake_ups(pids)
        self._threads_s = process_table.cpu_seconds_by_thread(pids)
        self._server_s = process_table.cpu_seconds(pids)
        self._tool_s = read_tool_cpu_s()
        self._machine_s = process_table.machine_seconds()
        self._begin = time.monotonic()

    def finish(self) -> ToolRun:
        """Return what has been used since the start."""
        seconds = time.monotonic() - self._begin
        server_s = process_table.cpu_seconds(self._pids) - self._server_s
        tool_s = self._read_tool_cpu_s() - self._tool_s
        machine_s = process_table.machine_seconds() - self._machine_s
        busiest_s = 0.0
        for thread, total_s in process_table.cpu_seconds_by_thread(self._pids).items():
            busiest_s = max(busiest_s, total_s - self._threads_s.get(thread, 0.0))
        return ToolRun(
            seconds=seconds,
            server_cpu_s=server_s,
            busiest_thread_cpu_s=busiest_s,
            server_wake_ups=max(process_table.count_wake_ups(self._pids) - self._wake_ups, 0),
            tool_cpu_s=tool_s,
            others_cpu_s=max(machine_s - server_s - tool_s, 0.0),
        )
