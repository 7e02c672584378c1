"""Measures what the servers spend on an action, and how long another account waits meanwhile."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Protocol

from bench.kit import process_table
from bench.kit.cells import EXTRA_WAIT_MAX_S, Figures
from bench.kit.probe import Probe, Waits

_REPEAT_SECONDS = 0.2
_QUIET_INTERVAL_S = 0.05
_QUIET_CORES = 0.1
# The share by which the deducted idle CPU time is taken to vary.
_IDLE_VARIATION = 0.25


@dataclass(frozen=True, slots=True, kw_only=True)
class _Usage:
    at: float
    cpu_s: float
    written_bytes: int


class Measured(Protocol):
    """The servers that a meter measures."""

    timeout_s: float

    def processes(self) -> tuple[int, ...]:
        """Return the PIDs of all servers' processes."""

    def is_whole(self) -> bool:
        """Return whether all servers are running."""

    def watch_elections(self) -> Callable[[], Collection[str]]:
        """Return a function that names the kinds of Raft group that have had an election since this call."""

    def take_long_steps(self) -> tuple[str, ...]:
        """Return what natsfleet's stall detector has logged since the previous call."""


class Meter:
    """Measures the idle servers for `idle_s` when it is created, and deducts their rates from all later figures."""

    def __init__(
        self, nodes: Measured, probe: Probe, *, idle_s: float, settle_s: float, logins: Probe | None = None
    ) -> None:
        self._nodes = nodes
        self._probe = probe
        self._logins = logins
        self._settle_s = settle_s
        self.figures: Figures | None = None
        """The figures of the latest measurement, even if it failed."""
        self._pids = nodes.processes()
        self._take_login_wait()
        probe.take()
        self._wait_served(probe)
        probe.take()
        before = self._read_usage()
        intervals = math.ceil(idle_s / _QUIET_INTERVAL_S)
        busiest = max(process_table.busy_cores(self._pids, _QUIET_INTERVAL_S) for _ in range(intervals))
        after = self._read_usage()
        self._quiet_cores = busiest + _QUIET_CORES
        self._idle_wait_s = probe.take().longest_s
        self._idle_cores = (after.cpu_s - before.cpu_s) / (after.at - before.at)
        self._idle_bytes_per_s = (after.written_bytes - before.written_bytes) / (after.at - before.at)

    def measure(self, action: Callable[[int], object], *, times: int, elects: Collection[str] = ()) -> int:
        """Call `action` with 0, 1 and so on, up to `times` times or for a short period. Return the number of calls.

        The measurement lasts until the servers are quiet again, so it includes deferred work.
        """
        nodes = self._nodes
        self._pids = nodes.processes()
        is_whole = nodes.is_whole()
        list_elections = nodes.watch_elections()
        if is_whole:
            self._wait_served(self._probe)
            self._wait_quiet()
        self._take_login_wait(until_served=is_whole)
        self._probe.take()
        nodes.take_long_steps()
        before, calls, ended, is_quiet = self._read_usage(), 0, None, False
        try:
            while calls < times and (not calls or time.monotonic() - before.at < _REPEAT_SECONDS):
                calls += 1
                action(calls - 1)
            ended = time.monotonic()
            if not is_whole:
                self._pids = nodes.processes()  # the action has started a node
            is_quiet = self._wait_quiet()
        finally:
            after = self._read_usage()
            waits = self._wait_served(self._probe) if ended else self._probe.take()
            login_wait_s = self._take_login_wait(until_served=bool(ended))
            elapsed_s, elected = after.at - before.at, set[str]()
            # After a failure the servers may not respond, and that failure is the one to report.
            with contextlib.nullcontext() if ended else contextlib.suppress(OSError):
                elected = {*list_elections()} - {*elects}
            written_bytes = after.written_bytes - before.written_bytes - self._idle_bytes_per_s * elapsed_s
            self.figures = Figures(
                repetitions=calls,
                seconds=((ended or after.at) - before.at) / calls,
                cpu_s=max(after.cpu_s - before.cpu_s - self._idle_cores * elapsed_s, 0.0) / calls,
                cpu_noise_s=self._idle_cores * elapsed_s * _IDLE_VARIATION / calls,
                written_bytes=max(written_bytes, 0.0) / calls,
                memory_bytes=process_table.proportional_bytes(self._pids),
                wait_s=waits.longest_s,
                login_wait_s=login_wait_s,
                fsync_s=waits.fsync_s,
                idle_wait_s=self._idle_wait_s,
                elections=tuple(sorted(elected)),
                long_steps=nodes.take_long_steps(),
                is_still_busy=bool(ended) and not is_quiet,
            )
        return calls

    def _read_usage(self) -> _Usage:
        pids = self._pids
        cpu_s, written_bytes = process_table.cpu_seconds(pids), process_table.disk_written_bytes(pids)
        return _Usage(at=time.monotonic(), cpu_s=cpu_s, written_bytes=written_bytes)

    def _wait_quiet(self) -> bool:
        end = time.monotonic() + self._settle_s
        while process_table.busy_cores(self._pids, _QUIET_INTERVAL_S) > self._quiet_cores:
            if time.monotonic() > end:
                return False
        return True

    def _take_login_wait(self, *, until_served: bool = True) -> float:
        if self._logins is None:
            return 0.0
        return (self._wait_served(self._logins) if until_served else self._logins.take()).longest_s

    def _wait_served(self, probe: Probe) -> Waits:
        """Wait until no long wait of the other account is open, and return the longest waits since the last call."""
        longest_s, fsync_s, end = 0.0, 0.0, time.monotonic() + self._nodes.timeout_s
        while True:
            waits = probe.take()
            longest_s, fsync_s = max(longest_s, waits.longest_s), max(fsync_s, waits.fsync_s)
            if waits.open_s < EXTRA_WAIT_MAX_S / 2 or time.monotonic() > end:
                return Waits(longest_s=longest_s, open_s=waits.open_s, fsync_s=fsync_s)
            time.sleep(_QUIET_INTERVAL_S)
