"""The guarantees that do not hold on the file system of a store (docs/howto/file-systems.md)."""

from __future__ import annotations

from typing import Final, NamedTuple


class Mount(NamedTuple):
    """A mounted file system. `kind` is the kernel's name for it, such as `ext4` or `fuse.sshfs`."""

    kind: str
    options: frozenset[str] = frozenset()


class _Limit(NamedTuple):
    kinds: frozenset[str]
    text: str


_SHARED: Final = frozenset(
    {"9p", "afs", "beegfs", "ceph", "cifs", "gfs2", "gpfs", "lustre", "nfs", "nfs4", "ocfs2", "smb3"}
    | {"drvfs", "fuse", "fuseblk", "prl_fs", "vboxsf", "virtiofs", "vmhgfs"}
)
_NEVER_IN_PLACE: Final = frozenset({"bcachefs", "f2fs", "nilfs2", "zfs"})
_LIMITS: Final = (
    _Limit(
        _SHARED,
        "fsync and file locks depend on another program or host, so acknowledged messages can be lost and a second "
        "server may open the store",
    ),
    _Limit(frozenset({"ramfs", "rootfs", "tmpfs"}), "all its messages are lost when the host restarts"),
    _Limit(frozenset({"exfat", "msdos", "vfat"}), "a power failure can damage the store"),
    _Limit(_NEVER_IN_PLACE, "space cannot be reserved, so acks, purges and start-up can fail on a full disk"),
    _Limit(_NEVER_IN_PLACE | {"btrfs"}, "a secure delete leaves the old bytes on the device until they are reused"),
)
_OPTIONS_WITHOUT_FLUSH: Final = frozenset({"barrier=0", "fsync=volatile", "nobarrier", "volatile"})


def describe_limits(mount: Mount) -> str:
    """Return which guarantees do not hold on a file system, or an empty string if none is known to fail."""
    family = mount.kind.partition(".")[0]
    texts = [limit.text for limit in _LIMITS if family in limit.kinds]
    texts += [
        f"the mount option {option} lets a power failure lose acknowledged messages"
        for option in sorted(mount.options & _OPTIONS_WITHOUT_FLUSH)
    ]
    return "; ".join(texts)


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
