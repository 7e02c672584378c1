"""The file system on which an open file is."""

from __future__ import annotations

from typing import NamedTuple


class Mount(NamedTuple):
    """A mounted file system. `kind` is the kernel's name for it, such as `ext4` or `fuse.sshfs`."""

    kind: str
    options: frozenset[str] = frozenset()


def parse_mount(*, fdinfo: str, mountinfo: str) -> Mount | None:
    """Return the mount of an open file, given its `fdinfo` and the process's `mountinfo` from `/proc`."""
    mount_ids = [line.split()[-1] for line in fdinfo.splitlines() if line.startswith("mnt_id:")]
    for line in mountinfo.split("\n"):
        mount, _, file_system = line.partition(" - ")
        if file_system and mount.partition(" ")[0] in mount_ids:
            fields = file_system.split(" ")
            return Mount(fields[0], frozenset(fields[-1].split(",")))
    return None


def read_mount(fd: int) -> Mount | None:
    """Return the mount of an open file, or None if the kernel does not tell."""
    try:
        return parse_mount(fdinfo=_read(f"/proc/self/fdinfo/{fd}"), mountinfo=_read("/proc/self/mountinfo"))
    except OSError:
        return None


def _read(path: str) -> str:
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read()
