"""Locking, format checks and disk usage of the store directory, and the guarantees that its file system lacks."""

from __future__ import annotations

import glob
import os
import shutil
import stat
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import quote

from natsfleet.shared.files.atomic_write import QUARANTINE
from natsfleet.shared.files.directory_lock import LOCK_FILE, DirectoryLockedError, lock_directory
from natsfleet.shared.linux.mounts import Mount
from natsfleet.shared.wire.plurals import counted

DIRECTORY: Final = "jetstream"
STREAMS: Final = "streams"
LOCK_TIMEOUT_S: Final = 5.0
"""Time to wait for a server that is shutting down to release the lock."""
TEMPORARY_LOCK_TIMEOUT_S: Final = 0.5
_STAT_BLOCK_BYTES: Final = 512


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


class LockedDirectory(NamedTuple):
    """A directory that no other server can use while the descriptor `lock` is open."""

    path: str
    lock: int


def lock_store(store_dir: str, *, name: str) -> LockedDirectory:
    """Lock the configured store. Fail if another server is using it.

    An existing `jetstream-<name>` directory takes precedence. Release 0.1.0 creates one for a second server on the
    same `store_dir`.
    """
    default = os.path.join(store_dir, DIRECTORY)
    named = f"{default}-{quote(name, safe='')}"
    path = named if name and os.path.isdir(named) else default
    return LockedDirectory(path, lock_directory(path, holder=name, timeout_s=LOCK_TIMEOUT_S))


def temporary_store_dir(temp_dir: str) -> str:
    """Return the `store_dir` of a server that has none."""
    return os.path.join(temp_dir, "nats")


def choose_store_dir(*, store_dir: str, data_dir: str, temp_dir: str) -> str:
    """Return the `store_dir` in effect, or an empty string for the temporary one.

    The `data_dir` is the default, unless it has no store and the temporary directory has one, which may hold messages.
    """
    if store_dir or not data_dir:
        return store_dir
    if os.path.isdir(os.path.join(data_dir, DIRECTORY)):
        return data_dir
    return "" if list_temporary_stores(temp_dir) else data_dir


def list_temporary_stores(temp_dir: str) -> list[str]:
    """Return the stores of the servers that have run without a `store_dir`."""
    parent = temporary_store_dir(temp_dir)
    locks = glob.glob(f"{DIRECTORY}*/{LOCK_FILE}", root_dir=parent)
    return sorted(os.path.join(parent, os.path.dirname(lock)) for lock in locks)


def lock_temporary_store(store_dir: str, *, name: str) -> LockedDirectory:
    """Lock the first unused directory, for a server without a `store_dir`."""
    default = path = os.path.join(store_dir, DIRECTORY)
    number = 1
    while True:
        try:
            return LockedDirectory(path, lock_directory(path, holder=name, timeout_s=TEMPORARY_LOCK_TIMEOUT_S))
        except DirectoryLockedError:
            number += 1
            path = f"{default}-{number}"


def check_foreign_streams(directory: str, *, is_configured: bool, report: Callable[[str], None]) -> None:
    """Report streams in nats-server's format. Raise ValueError if a configured store contains only such streams."""
    foreign = glob.glob(f"*/{STREAMS}/*/meta.inf", root_dir=directory)
    if not foreign:
        return
    text = (
        f"{directory} holds {counted(len(foreign), 'stream')} in nats-server's format, which natsfleet cannot read. "
        "Start nats-server on it and natsfleet on an empty store_dir, then run `natsfleet migrate --from URL --to URL`, "
        "or `nats account backup` and `nats account restore`"
    )
    if is_configured and not glob.glob(f"{STREAMS}/*/state.*", root_dir=directory):
        raise ValueError(text)
    report(text)


def describe_denied_access(path: str) -> str:
    """Explain why this user cannot write `path`, which need not exist, and how to change that."""
    path = os.path.abspath(path)
    while not os.path.exists(path):  # also false below a directory that this user cannot enter
        path = os.path.dirname(path)
    status, user = os.stat(path), os.geteuid()
    return (
        f"{path} has the owner {status.st_uid} and the mode {stat.S_IMODE(status.st_mode):o}, so the server, which runs "
        f"as user {user}, cannot write its store. Either give the store to that user with `chown -R {user}`, or use "
        "the container image's target start-as-root. If nats-server wrote the store, use `natsfleet migrate` instead"
    )


def usable_bytes(directory: str) -> int:
    """Return the free space plus the store's current size, so that the result is stable across restarts."""
    used = 0
    for parent, subdirs, names in os.walk(directory):
        subdirs[:] = [name for name in subdirs if name != QUARANTINE]
        for name in names:
            with suppress(FileNotFoundError):
                used += os.stat(os.path.join(parent, name)).st_blocks * _STAT_BLOCK_BYTES
    return shutil.disk_usage(directory).free + used


def list_quarantined(directory: str) -> list[str]:
    """Return the quarantined paths. A `.txt` file next to each one gives the reason."""
    paths = (
        path for parent in (QUARANTINE, f"log/{QUARANTINE}") for path in glob.glob(f"{parent}/*", root_dir=directory)
    )
    return sorted(os.path.join(directory, path) for path in paths if not path.endswith(".txt"))


def find_quarantined_copy(directory: str, group: int) -> str:
    """Return a quarantined path, relative to the store, that may hold a group's messages, or an empty string."""
    for path in list_quarantined(directory):
        relative = os.path.relpath(path, directory)
        if relative.startswith((f"{QUARANTINE}/{group}-", f"log/{QUARANTINE}/")):
            return relative
    return ""
