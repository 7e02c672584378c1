"""Memory, CPU and descriptor usage of a node's processes."""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterator
from typing import Final, NamedTuple

from msgspec import Struct

_SAMPLE_INTERVAL_NS: Final = 1_000_000_000
"""CPU usage is cached for this long."""
SUPERVISOR: Final = "supervisor"
_ROLE_NAME_PREFIX: Final = "nf-"
"""Prefix of the process names that the supervisor gives to roles."""
_USER_TICKS, _SYSTEM_TICKS, _START_TICKS, _RESIDENT_PAGES = 13, 14, 21, 23
"""Zero-based field indexes in /proc/PID/stat; see proc(5)."""


class NodeUsage:
    """Measures all processes of a node together. CPU usage is averaged between calls at least a second apart."""

    __slots__ = ("_percent", "_sampled_ns", "_supervisor_pid", "_ticks")

    def __init__(self, supervisor_pid: int) -> None:
        self._supervisor_pid = supervisor_pid
        self._sampled_ns = time.monotonic_ns()
        self._ticks = self._read_ticks()
        self._percent = 0.0

    def memory_bytes(self) -> int:
        """Return the sum of the resident set sizes."""
        return sum(stat.resident_bytes for stat in self._read_stats().values())

    def cpu_percent(self) -> float:
        """Return CPU usage as a percentage of one core, rounded to one decimal. May exceed 100."""
        now_ns = time.monotonic_ns()
        if now_ns - self._sampled_ns >= _SAMPLE_INTERVAL_NS and (ticks := self._read_ticks()):
            used_ticks = sum(max(total - self._ticks.get(pid, 0), 0) for pid, total in ticks.items())
            used_ns = used_ticks * 1e9 / os.sysconf("SC_CLK_TCK")
            self._percent = round(used_ns * 100 / (now_ns - self._sampled_ns), 1)
            self._sampled_ns = now_ns
            self._ticks = ticks
        return self._percent

    def _read_ticks(self) -> dict[int, int]:
        return {pid: stat.cpu_ticks for pid, stat in self._read_stats().items()}

    def _read_stats(self) -> dict[int, _Stat]:
        pids = _list_processes(self._supervisor_pid)
        return {pid: stat for pid in pids if (stat := _read_stat(pid)) is not None}


class _Stat(NamedTuple):
    name: str
    cpu_ticks: int
    start_ticks: int
    resident_bytes: int


def _read_stat(pid: int) -> _Stat | None:
    """Return None if the process has exited."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            before, _, after = stat.read().rpartition(b")")
    except OSError:
        return None
    fields = [b"", b"", *after.split()]
    return _Stat(
        name=before.partition(b"(")[2].decode(errors="replace"),
        cpu_ticks=int(fields[_USER_TICKS]) + int(fields[_SYSTEM_TICKS]),
        start_ticks=int(fields[_START_TICKS]),
        resident_bytes=int(fields[_RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE"),
    )


def _list_processes(supervisor_pid: int) -> list[int]:
    """Return the supervisor, and then its roles."""
    try:
        with open(f"/proc/{supervisor_pid}/task/{supervisor_pid}/children", "rb") as children:
            return [supervisor_pid, *map(int, children.read().split())]
    except OSError:
        return [supervisor_pid, os.getpid()]


def read_anonymous_bytes(supervisor_pid: int, *, is_exact: bool) -> int:
    """Return the resident memory of a node's processes that no file backs, and that the kernel therefore cannot drop.

    The roles share the pages that they have inherited from the supervisor. Only an exact result counts those once, and
    it takes time in proportion to the memory.
    """
    total_bytes = 0
    for pid in _list_processes(supervisor_pid):
        exact_bytes = _read_size(f"/proc/{pid}/smaps_rollup", b"Pss_Anon:") if is_exact else 0
        total_bytes += exact_bytes or _read_size(f"/proc/{pid}/status", b"RssAnon:")
    return total_bytes


def _read_size(path: str, label: bytes) -> int:
    """Return the bytes in a line with a size in KiB, or 0 if the process has exited or the kernel has no such line."""
    try:
        with open(path, "rb") as lines:
            return next((int(line.split()[1]) << 10 for line in lines if line.startswith(label)), 0)
    except OSError:
        return 0


def core_count() -> int:
    return os.cpu_count() or 1


class RoleUsage(Struct, frozen=True, kw_only=True):
    """Resource usage of one role. `started_s` is Unix time."""

    role: str
    cpu_s: float
    resident_bytes: int
    open_fds: int
    started_s: float


def node_usage(supervisor_pid: int) -> list[RoleUsage]:
    """Return the usage of the supervisor and its roles."""
    booted_s = boot_time_s()
    usages = [usage for pid in _list_processes(supervisor_pid) if (usage := _usage(pid, booted_s=booted_s)) is not None]
    # A fresh fork still has the supervisor's name, so keep the first entry for each name.
    return list({usage.role: usage for usage in reversed(usages)}.values())[::-1]


def own_usage() -> RoleUsage | None:
    """Return the usage of this process."""
    return _usage(os.getpid(), booted_s=boot_time_s())


def can_open_file() -> bool:
    """Return whether this process has a descriptor left."""
    try:
        os.close(os.open(os.devnull, os.O_RDONLY))
    except OSError as error:
        return error.errno != errno.EMFILE
    return True


def boot_time_s() -> float:
    """Return the Unix time at which the system's uptime was zero."""
    try:
        with open("/proc/stat", "rb") as stat:
            return next((float(line.split()[1]) for line in stat if line.startswith(b"btime ")), 0.0)
    except OSError:  # no descriptor is left, so no process can be examined either
        return 0.0


def _usage(pid: int, *, booted_s: float) -> RoleUsage | None:
    """Return a process's usage, or None if it has exited."""
    if (stat := _read_stat(pid)) is None:
        return None
    try:
        # Newer kernels report the descriptor count as the directory size.
        open_fds = os.stat(f"/proc/{pid}/fd").st_size or len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return None
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    return RoleUsage(
        role=stat.name.removeprefix(_ROLE_NAME_PREFIX) if stat.name.startswith(_ROLE_NAME_PREFIX) else SUPERVISOR,
        cpu_s=stat.cpu_ticks / ticks_per_s,
        resident_bytes=stat.resident_bytes,
        open_fds=open_fds,
        started_s=booted_s + stat.start_ticks / ticks_per_s,
    )


def count_threads() -> int:
    """Return the number of this process's threads, including those that Python does not know."""
    return len(os.listdir("/proc/self/task"))


def read_memory_map() -> Iterator[str]:
    """Yield the lines of this process's `smaps`; see proc(5)."""
    with open("/proc/self/smaps", encoding="utf-8", errors="replace") as lines:
        yield from lines
