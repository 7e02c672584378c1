"""Lets one command at a time change a backup. It needs no conditional writes, which not every S3 server has.

A command writes a lock of its own and then lists all locks, so of two commands at least one sees the other.
"""

from __future__ import annotations

import errno
import os
import re
import secrets
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.linux.process import find_pid_space, read_uptime_ns
from natsfleet.shared.object_storage.storage import Storage
from natsfleet.shared.wire.quote import quote_unprintable
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

RENEW_S: Final = 15.0
HELD_S: Final = 240.0
"""The holder gives up once its lock is this old, which is before any other command takes it over."""
STALE_S: Final = 300.0
_LOCK_NAME: Final = re.compile(r"locks/[0-9a-f]{32}")


class _Holder(msgspec.Struct, frozen=True):
    """`pid_space` names the boot and the namespace in which `pid` has a meaning. It is empty if they are unknown."""

    command: str = "command"
    host: str = "an unknown host"
    pid: int = 0
    pid_space: str = ""


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass
    return True


def _now_s() -> float:
    return read_uptime_ns() / 1e9


class Lock:
    """A lock that expires unless it is renewed."""

    def __init__(self, storage: Storage, *, command: str) -> None:
        self._storage = storage
        self._name = f"locks/{secrets.token_hex(16)}"
        self._holder = _Holder(command, socket.gethostname(), os.getpid(), find_pid_space())
        self._renewed_s = 0.0
        self.taken_s = 0.0
        """When the lock was taken, in Unix time by the clock of the storage."""

    @contextmanager
    def hold(self) -> Iterator[Lock]:
        """Hold the lock for the duration of the block. Raise CommandError if another command has it."""
        released = threading.Event()
        renewing = threading.Thread(target=self._renew_until, args=[released], daemon=True)
        try:
            self._write()
            renewing.start()
            self._check_others()
            yield self
        finally:
            released.set()
            if renewing.is_alive():
                renewing.join(RENEW_S)
            with suppress(CommandError, OSError):  # it expires, and this must not hide the command's own error
                self._storage.delete(self._name)

    def check(self) -> None:
        """Raise CommandError if another command may have taken over. Call this before each change that it could see."""
        if _now_s() - self._renewed_s > HELD_S:
            raise CommandError(f"the lock on {self._storage} was not renewed for {HELD_S:.0f} s; run the command again")

    def _write(self) -> None:
        started_s = _now_s()
        try:
            self._storage.put(self._name, msgspec.json.encode(self._holder))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            self._storage.put(self._name, b"")  # an empty file needs no block, so `prune` can free a full disk
        self._renewed_s = started_s

    def _renew_until(self, released: threading.Event) -> None:
        while not released.wait(RENEW_S):
            with suppress(CommandError, OSError):  # `check` reports a failure that lasts
                self.check()
                self._write()

    def _check_others(self) -> None:
        locks = {name: each for name, each in self._storage.list("locks").items() if _LOCK_NAME.fullmatch(name)}
        if (own := locks.pop(self._name, None)) is None:
            raise CommandError(f"{self._storage} does not list an object that was just written, so it cannot be locked")
        self.taken_s = own.modified_s
        for name, listed in locks.items():
            if (stored := self._storage.get(name)) is None:
                continue
            holder, left_s = _Holder(), listed.modified_s + STALE_S - own.modified_s
            with suppress(InvalidJsonError):
                holder = decode_json(stored, _Holder)
            is_local = holder.pid_space and holder.pid_space == self._holder.pid_space
            if left_s > 0 and not (is_local and not _is_running(holder.pid)):
                raise CommandError(
                    f"another {quote_unprintable(holder.command)} is using {self._storage} (process {holder.pid} on "
                    f"{quote_unprintable(holder.host)}); if it has died, its lock expires in {left_s:.0f} s"
                )
            self._storage.delete(name)
