"""Exclusive directory locks. They use flock, so they are released even if the process crashes."""

from __future__ import annotations

import errno
import fcntl
import os
import time
from typing import Final

LOCK_FILE: Final = "lock"
NAME_BYTES_MAX: Final = 4096
_MODE: Final = 0o600
_POLL_S: Final = 0.01


class DirectoryLockedError(Exception):
    """Another process, named `holder`, has locked the directory."""

    def __init__(self, path: str, holder: str) -> None:
        super().__init__(f"{path} is in use by another server" + (f", {holder}" if holder else ""))
        self.holder = holder


def lock_directory(path: str, *, holder: str, timeout_s: float) -> int:
    """Create and lock a directory. Closing the returned descriptor releases the lock.

    Wait up to `timeout_s` in case the current holder is exiting, but fail at once if both holders are named and the
    names differ. Raise DirectoryLockedError or OSError on failure.
    """
    os.makedirs(path, mode=0o700, exist_ok=True)
    fd = os.open(os.path.join(path, LOCK_FILE), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _MODE)
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            other = os.pread(fd, NAME_BYTES_MAX, 0).decode(errors="replace")
            if (holder and other and other != holder) or time.monotonic() > deadline:
                os.close(fd)
                raise DirectoryLockedError(path, other) from None
            time.sleep(_POLL_S)
        else:
            _write_holder(fd, holder.encode()[:NAME_BYTES_MAX])
            return fd


def _write_holder(fd: int, name: bytes) -> None:
    """Record who holds the lock. The name only improves an error message, so a full disk may leave the file empty."""
    if os.pread(fd, NAME_BYTES_MAX, 0) == name:
        return
    try:
        os.ftruncate(fd, 0)
        os.pwrite(fd, name, 0)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
