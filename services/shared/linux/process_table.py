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


def find_output_path(pid: int) -> str:
    """Return the file that is a process's standard output, or nothing if that cannot be read."""
    try:
        return os.readlink(f"/proc/{pid}/fd/1")
    except OSError:
        return ""


def list_session(session: int) -> list[int]:
    """Return the processes of a session that have not exited."""
    members = []
    for pid in list_pids():
        with suppress(OSError):  # It has just exited.
            if os.getsid(pid) == session and not _has_exited(pid):
                members.append(pid)
    return members


def is_busy(pid: int) -> bool:
    """Return whether a process is running, or is waiting for a core or for the disk."""
    return _read_state(pid) in ("R", "D")


def is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped a process."""
    return _read_state(pid) in ("T", "t")


def _has_exited(pid: int) -> bool:
    """A process is a zombie once its main thread has ended, but it holds its ports and locks until the last one has."""
    fields = _read_status(pid)
    thread_count = int(fields[17])
    return fields[0] in ("Z", "X") and thread_count <= 1


def _read_state(pid: int) -> str:
    try:
        return _read_status(pid)[0]
    except OSError:
        return ""


def _read_status(pid: int) -> list[str]:
    """Return the fields of `/proc/PID/stat` that follow the name. Raise OSError."""
    with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as stat:
        return stat.read().rpartition(")")[2].split()
