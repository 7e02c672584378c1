"""The CPU time and memory of the hub's nodes, across their restarts."""

from __future__ import annotations

from typing import Final

import trio

from bench.kit import process_table
from tests.kit.deployments import Deployment

SAMPLE_S: Final = 0.05
"""The CPU time that a process uses in at most this long before it exits is not counted."""
SAMPLES_PER_SEARCH: Final = 10


class HubMeter:
    def __init__(self, fleet: Deployment) -> None:
        self._fleet = fleet
        self._pids: list[int] = []
        self._cpu_s: dict[int, float] = {}

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            self._find_processes()
            for _ in range(SAMPLES_PER_SEARCH):
                self._sample()
                await trio.sleep(SAMPLE_S)

    def read_cpu_s(self) -> float:
        """Return the time of all processes so far, including those that have exited."""
        self._find_processes()
        self._sample()
        return sum(self._cpu_s.values())

    def read_memory_bytes(self) -> int:
        self._find_processes()
        return process_table.proportional_bytes(self._pids)

    def _find_processes(self) -> None:
        self._pids = [pid for server in self._fleet.servers.values() for pid in server.descendants()]

    def _sample(self) -> None:
        for pid in self._pids:
            self._cpu_s[pid] = max(self._cpu_s.get(pid, 0.0), process_table.cpu_seconds([pid]))
