"""Readiness records: one JSON file per role, present only while that role is ready.

`natsfleet status`, tests and Compose health checks read these files instead of the log. They are stored in
`<data_dir>/run`, or in a per-process temporary directory that is removed on exit, or at the next startup after a crash.
A node with a `data_dir` has such a directory too, with a link to its records, so that `status --all` finds every node.
A record is written atomically by rename, and removed before its role restarts.

A node holds a lock on its temporary directory. Nodes in different PID namespaces may share one temporary directory, so
a pid proves neither that a node is dead nor that a name is unused.
"""

from __future__ import annotations

import fcntl
import itertools
import json
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import Struct

from natsfleet.shared.linux.process import read_pid_namespace

SUPERVISOR: Final = "supervisor"
_TEMPORARY_PREFIX: Final = "natsfleet-"
LINKED_PREFIX: Final = "natsfleet-linked-"
LINK: Final = "run"
SHARED_MEMORY_DIR: Final = "/dev/shm"
"""Takes the place of the temporary directory in a container whose root is read-only."""
_RECORD_BYTES_MAX: Final = 65_536


class ReadinessRecord(Struct, frozen=True, kw_only=True):
    """The record of a ready role.

    `since` is RFC 3339 in UTC. Only the supervisor's record sets `roles`, to the expected roles, and the server's
    `name`. A role with a `problem` is running, but cannot do its work.
    """

    role: str
    pid: int
    ports: Mapping[str, int]
    since: str
    roles: tuple[str, ...] = ()
    name: str = ""
    problem: str = ""
    monitor_url: str = ""
    """In the supervisor's record, where a program on this host reaches the monitoring port."""
    pid_namespace: int = 0
    """The namespace in which `pid` is valid, or 0 if that is not known."""


def create_temp_run_dir(temp_dir: str, *, pid: int, prefix: str = _TEMPORARY_PREFIX) -> tuple[str, int]:
    """Create and lock the temporary run directory of a node.

    Return its path and the lock descriptor.

    The directory is named after the pid, with a numeric suffix if a node in another PID namespace holds that name.
    """
    for number in itertools.count():
        path = os.path.join(temp_dir, f"{prefix}{pid}{f'-{number}' if number else ''}")
        os.makedirs(path, mode=0o700, exist_ok=True)
        # Until it is locked, another node that starts can take the directory for a stale one and remove it.
        with suppress(FileNotFoundError):
            if os.stat(path).st_uid != os.getuid():
                raise PermissionError(f"{path} is owned by another user")
            if (lock := _try_lock(path)) is not None:
                return path, lock
    raise AssertionError("unreachable")


def is_run_dir(name: str) -> bool:
    """Return whether `name` has the form of a temporary run directory."""
    numbers = name.removeprefix(LINKED_PREFIX if name.startswith(LINKED_PREFIX) else _TEMPORARY_PREFIX)
    parts = numbers.split("-")
    return numbers != name and len(parts) <= 2 and all(part.isascii() and part.isdigit() for part in parts)


def is_locked(path: str) -> bool:
    """Return whether a running node holds the lock on this temporary run directory."""
    try:
        lock = _try_lock(path)
    except OSError:
        return False
    if lock is None:
        return True
    os.close(lock)
    return False


def _try_lock(path: str) -> int | None:
    """Lock a directory and return the descriptor, or None if it is already locked or was just removed.

    Raises OSError.
    """
    lock = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if os.path.samestat(os.stat(path), os.fstat(lock)):
            return lock
    except (BlockingIOError, FileNotFoundError):
        pass
    os.close(lock)
    return None


class RunDir:
    """The directory of a node's readiness records. `lock` is set if it is temporary. I/O failures raise OSError.

    Each record is locked by the supervisor that wrote it. Another server that is started on the same directory, and
    will be refused, thus cannot replace or remove it.
    """

    __slots__ = ("_lock", "_secrets", "_temporary", "_written", "path")

    def __init__(self, path: str, lock: int | None = None) -> None:
        self.path = path
        self._lock = lock
        self._temporary = path
        self._written: dict[str, int] = {}
        """The locked descriptor of each record, by role."""
        self._secrets: dict[str, int] = {}
        os.makedirs(path, mode=0o755, exist_ok=True)
        for stale in read_records(path).values():
            if not is_running(stale, run_dir=path):
                with suppress(FileNotFoundError):
                    os.unlink(self._path(stale.role))

    def link_from(self, temp_dir: str, *, pid: int) -> None:
        """Make a directory that is not temporary known in `temp_dir` while this node runs."""
        self._temporary, self._lock = create_temp_run_dir(temp_dir, pid=pid, prefix=LINKED_PREFIX)
        os.symlink(os.path.abspath(self.path), os.path.join(self._temporary, LINK))

    def write(self, record: ReadinessRecord) -> None:
        """Write a record atomically."""
        fields: dict[str, object] = {
            "role": record.role,
            "pid": record.pid,
            "ports": dict(record.ports),
            "since": record.since,
            "pid_namespace": read_pid_namespace(),
        }
        if record.roles:
            fields["roles"] = list(record.roles)
        fields |= {
            key: text
            for key, text in (("name", record.name), ("problem", record.problem), ("monitor_url", record.monitor_url))
            if text
        }
        path = self._path(record.role)
        if self._belongs_to_another(record.role):
            raise OSError(f"{path} belongs to another running server")
        with open(f"{path}.new", "w", encoding="utf-8") as file:
            file.write(json.dumps(fields) + "\n")
            file.flush()
            with suppress(OSError):  # a file system without locks only loses this protection
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            os.replace(f"{path}.new", path)
            self._unlock(record.role)
            self._written[record.role] = os.dup(file.fileno())

    def write_secret(self, role: str, suffix: str, content: bytes) -> None:
        """Write a file that only this user can read, beside a record of this node. It stays open until `close`."""
        if role not in self._written:
            return  # the record is another server's, and that has been logged
        path = os.path.join(self.path, role + suffix)
        with suppress(FileNotFoundError):
            os.unlink(path)
        self._secrets[path] = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        os.write(self._secrets[path], content)

    def remove(self, role: str) -> None:
        """Remove a role's record if it exists, unless it is that of another running server."""
        if not self._belongs_to_another(role):
            with suppress(FileNotFoundError):
                os.unlink(self._path(role))
            self._unlock(role)

    def _unlock(self, role: str) -> None:
        if (descriptor := self._written.pop(role, None)) is not None:
            os.close(descriptor)

    def _belongs_to_another(self, role: str) -> bool:
        return role not in self._written and _is_held(self._path(role))

    def close(self) -> None:
        """Remove the records that this node wrote, and its temporary directory."""
        while self._secrets:
            path, descriptor = self._secrets.popitem()
            os.close(descriptor)
            with suppress(FileNotFoundError):
                os.unlink(path)
        for role in list(self._written):
            self.remove(role)
        if self._lock is not None:
            with suppress(OSError):
                os.unlink(os.path.join(self._temporary, LINK))
            with suppress(OSError):
                os.rmdir(self._temporary)
            os.close(self._lock)
            self._lock = None

    def _path(self, role: str) -> str:
        return os.path.join(self.path, f"{role}.json")


def is_running(record: ReadinessRecord, *, run_dir: str) -> bool:
    """Return whether a record's process runs. For one in another container, the record's lock tells."""
    if record.pid_namespace in (0, read_pid_namespace()):
        return is_alive(record.pid)
    return _is_held(os.path.join(run_dir, f"{record.role}.json"))


def _is_held(path: str) -> bool:
    try:
        with open(path, "rb") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def is_alive(pid: int) -> bool:
    """Return whether a process with this pid exists."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def remove_stale_run_dirs(temp_dir: str) -> None:
    """Remove the current user's temporary run directories whose nodes are no longer running."""
    for name in os.listdir(temp_dir):
        if not is_run_dir(name):
            continue
        path = os.path.join(temp_dir, name)
        with suppress(OSError):
            if os.lstat(path).st_uid == os.getuid():
                _remove_if_unlocked(path)


def _remove_if_unlocked(path: str) -> None:
    lock = _try_lock(path)
    if lock is None:
        return
    try:
        for entry in os.listdir(path):
            os.unlink(os.path.join(path, entry))
        os.rmdir(path)
    finally:
        os.close(lock)


def read_records(path: str) -> dict[str, ReadinessRecord]:
    """Return the records in a directory, by role. Invalid files and files being replaced are skipped."""
    records = {}
    try:
        names = os.listdir(path)
    except OSError:
        return {}
    for name in names:
        if not name.endswith(".json"):
            continue
        record = _read_record(os.path.join(path, name))
        if record is not None:
            records[record.role] = record
    return records


def _read_record(path: str) -> ReadinessRecord | None:
    try:
        with open(path, encoding="utf-8") as file:
            fields = json.loads(file.read(_RECORD_BYTES_MAX))
        return ReadinessRecord(
            role=str(fields["role"]),
            pid=int(fields["pid"]),
            ports={str(name): int(port) for name, port in fields["ports"].items()},
            since=str(fields["since"]),
            roles=tuple(str(role) for role in fields.get("roles", ())),
            name=str(fields.get("name", "")),
            problem=str(fields.get("problem", "")),
            monitor_url=str(fields.get("monitor_url", "")),
            pid_namespace=int(fields.get("pid_namespace", 0)),
        )
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return None
