"""What the processes of a node take of the machine: memory, processor time, descriptors. Linux only."""

from __future__ import annotations

import os
from typing import Final

from msgspec import Struct

SUPERVISOR: Final = "supervisor"
_ROLE_NAMES: Final = "nf-"
"""How the names of processes begin that are roles (`services/supervisor/roles.py`)."""
_USER_TICKS, _SYSTEM_TICKS, _START_TICKS, _RESIDENT_PAGES = 13, 14, 21, 23
"""Fields of /proc/PID/stat counted from 0 (proc(5))."""


class RoleUsage(Struct, frozen=True, kw_only=True):
    """What the process of one role takes. `started_s` is wall time."""

    role: str
    cpu_s: float
    resident_bytes: int
    open_fds: int
    started_s: float


def node_usage(supervisor_pid: int) -> list[RoleUsage]:
    """The supervisor and its roles, as far as /proc tells."""
    try:
        with open(f"/proc/{supervisor_pid}/task/{supervisor_pid}/children", "rb") as children:
            pids = [int(pid) for pid in children.read().split()]
    except OSError:
        pids = [os.getpid()]
    booted_s = _boot_time_s()
    found = [usage for pid in (supervisor_pid, *pids) if (usage := _usage(pid, booted_s=booted_s)) is not None]
    # Until a fork has a name of its own it is called like the supervisor, which comes first.
    return list({usage.role: usage for usage in reversed(found)}.values())[::-1]


def own_usage() -> RoleUsage | None:
    """The calling process, as far as /proc tells."""
    return _usage(os.getpid(), booted_s=_boot_time_s())


def _boot_time_s() -> float:
    with open("/proc/stat", "rb") as stat:
        return next((float(line.split()[1]) for line in stat if line.startswith(b"btime ")), 0.0)


def _usage(pid: int, *, booted_s: float) -> RoleUsage | None:
    """None for a process that is gone."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            before, _, after = stat.read().rpartition(b")")
        # Newer kernels know the number of descriptors without listing them.
        open_fds = os.stat(f"/proc/{pid}/fd").st_size or len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return None
    name = before.partition(b"(")[2].decode(errors="replace")
    fields = [b"", b"", *after.split()]
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    return RoleUsage(
        role=name.removeprefix(_ROLE_NAMES) if name.startswith(_ROLE_NAMES) else SUPERVISOR,
        cpu_s=(int(fields[_USER_TICKS]) + int(fields[_SYSTEM_TICKS])) / ticks_per_s,
        resident_bytes=int(fields[_RESIDENT_PAGES]) * os.sysconf("SC_PAGE_SIZE"),
        open_fds=open_fds,
        started_s=booted_s + int(fields[_START_TICKS]) / ticks_per_s,
    )
