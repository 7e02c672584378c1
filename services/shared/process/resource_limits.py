"""File descriptor and memory limits of this process."""

from __future__ import annotations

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
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"), *_cgroup_limits(root)]
    go_limit = os.environ.get("GOMEMLIMIT", "")
    unit = go_limit.lstrip("0123456789")
    if unit != go_limit and unit in _GO_UNITS:
        limits.append(int(go_limit.removesuffix(unit)) * _GO_UNITS[unit])
    return min(limit for limit in limits if limit > 0)


def _cgroup_limits(root: str) -> Iterator[int]:
    for line in _read(f"{root}/proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        mount, name = ("/memory", "memory.limit_in_bytes") if controllers else ("", "memory.max")
        parts = path.split("/")
        for depth in range(len(parts)):
            if (text := _read(f"{root}/sys/fs/cgroup{mount}{'/'.join(parts[: depth + 1])}/{name}")).isdigit():
                yield int(text)


def _read(path: str) -> str:
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        return file.read().strip()
    return ""
