"""The calling process: its limits, scheduling, title, parent, descriptors and namespaces.

The supervisor imports this module before its first fork, and loading ctypes takes 3 ms, so only functions import that.
"""

from __future__ import annotations

import math
import os
import resource
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

_GO_UNITS: Final = {"": 1, "B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
_DESCRIPTORS_MAX: Final = 1 << 20
LONG_NS: Final = 100_000_000
SHORT_NS: Final = 100_000
"""The shortest time slice that the kernel allows."""
_SYSCALLS: Final = {"x86_64": 314, "aarch64": 274}
"""The sched_setattr syscall number by architecture; libc has no wrapper."""
_ATTRIBUTES: Final = struct.Struct("=IIQiIQQQ")
COMM_BYTES_MAX: Final = 15
_ARG_START, _ARG_END = 47, 48  # Zero-based field indexes in /proc/self/stat; see proc(5).
PR_SET_PDEATHSIG: Final = 1
_MFD_CLOEXEC: Final = 1


# Limits.


def raise_descriptor_limit() -> None:
    """Raise the soft limit on open files to the hard limit, as Go programs do."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):  # A sandbox may forbid this.
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, _DESCRIPTORS_MAX)), hard))


def memory_bytes(root: str = "") -> int:
    """Return the minimum of physical memory, cgroup limits and `GOMEMLIMIT`."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for cgroup in _cgroups(root, "memory"):
        if (text := _read(f"{cgroup}/memory.max") or _read(f"{cgroup}/memory.limit_in_bytes")).isdigit():
            limits.append(int(text))
    go_limit = os.environ.get("GOMEMLIMIT", "")
    unit = go_limit.lstrip("0123456789")
    if unit != go_limit and unit in _GO_UNITS:
        limits.append(int(go_limit.removesuffix(unit)) * _GO_UNITS[unit])
    return min(limit for limit in limits if limit > 0)


def usable_cores() -> int:
    """Return the number of cores in this process's affinity mask."""
    return len(os.sched_getaffinity(0))


def cpu_limit(root: str = "") -> int:
    """Return the minimum of the usable cores and the cgroup quotas, which are rounded up."""
    limits = [usable_cores()]
    for cgroup in _cgroups(root, "cpu"):
        text = (
            _read(f"{cgroup}/cpu.max")
            or f"{_read(f'{cgroup}/cpu.cfs_quota_us')} {_read(f'{cgroup}/cpu.cfs_period_us')}"
        )
        quota, _, period = text.partition(" ")
        if quota.isdigit() and period.isdigit() and int(period):
            limits.append(math.ceil(int(quota) / int(period)))
    return max(min(limits), 1)


def _cgroups(root: str, controller: str) -> Iterator[str]:
    """Yield the directories of this process's cgroup and of its ancestors, in version 1 and 2."""
    for line in _read(f"{root}/proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            mount, parts = f"/{controller}" if controllers else "", path.split("/")
            yield from (f"{root}/sys/fs/cgroup{mount}{'/'.join(parts[: depth + 1])}" for depth in range(len(parts)))


def _read(path: str) -> str:
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        return file.read().strip()
    return ""


# Scheduling of the calling thread.


def schedule_low_latency() -> None:
    """Request short time slices, so that this mostly idle thread runs promptly on wakeup.

    Its CPU share is unchanged, and new threads inherit the setting. Failures are ignored. Kernels before 6.12 ignore
    the slice length.
    """
    _sched_setattr(os.SCHED_OTHER, SHORT_NS)


def schedule_batch() -> None:
    """Request SCHED_BATCH with long slices, so that this thread does not preempt clients or forwarding threads.

    The notes on `schedule_low_latency` also apply.
    """
    _sched_setattr(os.SCHED_BATCH, LONG_NS)


def _sched_setattr(policy: int, slice_ns: int) -> None:
    import ctypes

    number = _SYSCALLS.get(os.uname().machine)
    if number is None or os.sched_getscheduler(0) != os.SCHED_OTHER:
        return
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, policy, 0, nice, 0, slice_ns, 0, 0)
    ctypes.CDLL(None).syscall(number, 0, attributes, 0)


# The name and the arguments that `ps` and `pgrep` show. Tools find the server by the name `nats-server`, command-line
# secrets must be hidden, and roles should be distinguishable from the supervisor. Failures are ignored.


def set_process_name(name: str) -> None:
    """Set the process name, truncated to the kernel's limit of 15 bytes."""
    _write("/proc/self/comm", name.encode()[:COMM_BYTES_MAX])


def set_arguments(argv: list[str]) -> None:
    """Overwrite the visible arguments, truncated to the length of the original ones."""
    try:
        with open("/proc/self/stat", "rb") as stat:
            # The parenthesized name may contain any character, so split after the last parenthesis.
            fields = stat.read().rpartition(b")")[2].split()
        start, end = int(fields[_ARG_START - 2]), int(fields[_ARG_END - 2])
        capacity = end - start
        if start <= 0 or capacity <= 0:
            return
        text = b"\0".join(os.fsencode(arg) for arg in argv)[: capacity - 1]
        memory = os.open("/proc/self/mem", os.O_RDWR | os.O_CLOEXEC)
        try:
            os.pwrite(memory, text.ljust(capacity, b"\0"), start)
        finally:
            os.close(memory)
    except (OSError, ValueError, IndexError):
        return


def read_arguments() -> list[str]:
    """Return this process's command line, including the interpreter."""
    try:
        with open("/proc/self/cmdline", "rb") as cmdline:
            return [os.fsdecode(arg) for arg in cmdline.read().rstrip(b"\0").split(b"\0")]
    except OSError:
        return []


def _write(path: str, text: bytes) -> None:
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    except OSError:
        return
    try:
        os.write(fd, text)
    except OSError:
        pass
    finally:
        os.close(fd)


# The parent.


class ParentGoneError(Exception):
    """The parent exited before the death signal was set."""


def set_parent_death_signal(signum: int, *, parent: int) -> None:
    """Request `signum` when `parent` exits. Raise ParentGoneError if it already has, or OSError if prctl fails.

    The kernel sends the signal when the forking thread exits, even by SIGKILL, so the parent must be single-threaded.
    """
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_PDEATHSIG, signum, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG)")
    if os.getppid() != parent:
        raise ParentGoneError(f"parent {parent} has exited")


# Descriptors.


def open_pipe(*, is_blocking: bool) -> tuple[int, int]:
    """Return the read end and the write end of a pipe that is closed on exec."""
    return os.pipe2(os.O_CLOEXEC if is_blocking else os.O_CLOEXEC | os.O_NONBLOCK)


def format_descriptor_path(fd: int) -> str:
    """Return a path that opens the descriptor's file again, with an offset and flags of its own."""
    return f"/proc/self/fd/{fd}"


def find_descriptor_bound() -> int:
    """Return a number that is higher than every open descriptor."""
    try:
        return max(int(name) for name in os.listdir("/proc/self/fd")) + 1
    except (OSError, ValueError):
        return 65_536


def create_memory_file(name: str) -> int:
    """Return the descriptor of a new file that exists only in memory. The name is a label in the list of descriptors."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)
    import ctypes  # lazy: only needed on a Python that was built for an old C library, as conda-forge's are

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "cannot create a file in memory")
    return descriptor


# Namespaces and the clock.


def read_pid_namespace() -> int:
    """Return the inode of this process's PID namespace, or zero."""
    try:
        return os.stat("/proc/self/ns/pid").st_ino
    except OSError:
        return 0


def find_pid_space() -> str:
    """Name the boot and the namespace in which this process's ID has a meaning. The text is empty if they are unknown."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as boot_id:
            return f"{boot_id.read().strip()} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return ""


def read_uptime_ns() -> int:
    """Return the time since the boot, which goes on while the machine is suspended."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME)
