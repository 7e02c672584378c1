"""The other processes of this host."""

from __future__ import annotations

import glob
import os
from collections.abc import Container
from contextlib import suppress


def list_pids() -> list[int]:
    return sorted(int(name) for name in os.listdir("/proc") if name.isascii() and name.isdigit())


def read_process_name(pid: int) -> str:
    try:
        with open(f"/proc/{pid}/comm", encoding="utf-8", errors="replace") as comm:
            return comm.read().strip()
    except OSError:
        return ""  # the process just exited


def list_private_roots(names: Container[str]) -> list[str]:
    """Return the root directories of the processes with these names that differ from this one only in their mount namespace.

    systemd's `PrivateTmp` gives a unit such a namespace. Only its user and root can look into it. A container has its
    own process IDs even on the host's network, and is left out.
    """
    roots: dict[str, str] = {}
    for proc in glob.glob("/proc/[0-9]*"):
        with suppress(OSError), open(f"{proc}/comm", "rb") as file:  # another user's process, or one that has exited
            is_named = os.fsdecode(file.read()).strip() in names
            if is_named and _shares(proc, "net") and _shares(proc, "pid") and not _shares(proc, "mnt"):
                roots.setdefault(os.readlink(f"{proc}/ns/mnt"), f"{proc}/root")
    return list(roots.values())


def _shares(proc: str, namespace: str) -> bool:
    return os.readlink(f"{proc}/ns/{namespace}") == os.readlink(f"/proc/self/ns/{namespace}")


def list_open_files(pid: str, *, suffix: str) -> list[str]:
    """Return a path for each of a process's open files whose name has the suffix. It works even in a private /tmp."""
    paths = []
    for link in glob.glob(f"/proc/{pid}/fd/*"):
        with suppress(OSError):
            paths += [link] * os.readlink(link).endswith(suffix)
    return paths
