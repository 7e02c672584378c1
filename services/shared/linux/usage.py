"""Memory, CPU and descriptor usage of a node's processes."""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

_SAMPLE_INTERVAL_NS: Final = 1_000_000_000
"""CPU usage is cached for this long."""
SUPERVISOR: Final = "supervisor"
_ROLE_NAME_PREFIX: Final = "nf-"
"""Prefix of the process names that the supervisor gives to roles."""
_USER_TICKS, _SYSTEM_TICKS, _START_TICKS, _RESIDENT_PAGES = 13, 14, 21, 23
"""Zero-based field indexes in /proc/PID/stat; see proc(5)."""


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


class RoleUsage(Struct, frozen=True, kw_only=True):
    """Resource usage of one role. `started_s` is Unix time."""

    role: str
    cpu_s: float
    resident_bytes: int
    open_fds: int
    started_s: float


def node_usage(supervisor_pid: int) -> list[RoleUsage]:
    """Return the usage of the supervisor and its roles."""
    try:
        with open(f"/proc/{supervisor_pid}/task/{supervisor_pid}/children", "rb") as children:
            pids = [int(pid) for pid in children.read().split()]
    except OSError:
        pids = [os.getpid()]
    booted_s = boot_time_s()
    usages = [usage for pid in (supervisor_pid, *pids) if (usage := _usage(pid, booted_s=booted_s)) is not None]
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
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            before, _, after = stat.read().rpartition(b")")
        # Newer kernels report the descriptor count as the directory size.
        open_fds = os.stat(f"/proc/{pid}/fd").st_size or len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return None
    name = before.partition(b"(")[2].decode(errors="replace")
    fields = [b"", b"", *after.split()]
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    return RoleUsage(
        role=name.removeprefix(_ROLE_NAME_PREFIX) if name.startswith(_ROLE_NAME_PREFIX) else SUPERVISOR,
        cpu_s=(int(fields[_USER_TICKS]) + int(fields[_SYSTEM_TICKS])) / ticks_per_s,
        resident_bytes=int(fields[_RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE"),
        open_fds=open_fds,
        started_s=booted_s + int(fields[_START_TICKS]) / ticks_per_s,
    )


def count_threads() -> int:
    """Return the number of this process's threads, including those that Python does not know."""
    return len(os.listdir("/proc/self/task"))


def read_memory_map() -> Iterator[str]:
    """Yield the lines of this process's `smaps`; see proc(5)."""
    with open("/proc/self/smaps", encoding="utf-8", errors="replace") as lines:
        yield from lines
