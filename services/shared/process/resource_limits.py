"""File descriptor, memory and CPU limits of this process."""

from __future__ import annotations

import math
import os
import resource
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

_GO_UNITS: Final = {"": 1, "B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}
_DESCRIPTORS_MAX: Final = 1 << 20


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


def cpu_limit(root: str = "") -> int:
    """Return the minimum of the usable cores and the cgroup quotas, which are rounded up."""
    limits = [len(os.sched_getaffinity(0))]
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
