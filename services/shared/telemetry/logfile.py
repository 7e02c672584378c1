"""A log file with size-based rotation, purging and reopening.

Each line is one unbuffered append, so writers do not interleave and a crash loses nothing. Disk errors drop and count
the line instead of stopping the server. Use one `LogFile` per path and process.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Final

FILE_MODE: Final = 0o640
_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC


def backup_suffix(fields: Sequence[int], *, nanosecond: int) -> str:
    """Return the suffix of a rotated file, `YYYY.MM.DD.HH.MM.SS.nnnnnnnnn`, which sorts by age."""
    year, month, day, hour, minute, second = fields[:6]
    return f"{year:04}.{month:02}.{day:02}.{hour:02}.{minute:02}.{second:02}.{nanosecond:09}"


def surplus_backups(names: Sequence[str], *, base: str, max_files: int) -> list[str]:
    """Return the backups to delete, oldest first, so that `max_files` remain including the current file.

    Only names consisting of `base`, a dot, and then digits and dots count as backups.
    """
    prefix = base + "."
    backups = sorted(
        name for name in names if name.startswith(prefix) and name[len(prefix) :].replace(".", "").isdigit()
    )
    surplus = len(backups) - (max_files - 1)
    return backups[:surplus] if max_files > 0 and surplus > 0 else []


class LogFile:
    """An open log file. The constructor, `reopen` and `rotate` may raise OSError."""

    __slots__ = ("_fd", "_size", "lost_lines", "path", "rotate_at_bytes")

    def __init__(self, path: str, *, rotate_at_bytes: int = 0) -> None:
        self.path = path
        self.rotate_at_bytes = rotate_at_bytes
        self.lost_lines = 0
        self._fd = os.open(path, _FLAGS, FILE_MODE)
        self._size = os.fstat(self._fd).st_size

    def fileno(self) -> int:
        return self._fd

    def write(self, line: bytes) -> None:
        """Append a line, or count it as lost if the write fails."""
        try:
            self._size += os.write(self._fd, line)
        except OSError:
            self.lost_lines += 1

    @property
    def is_full(self) -> bool:
        """Whether the file is due for rotation."""
        return 0 < self.rotate_at_bytes < self._size

    def reopen(self) -> None:
        """Reopen the path, for example after external rotation."""
        fresh = os.open(self.path, _FLAGS, FILE_MODE)
        os.close(self._fd)
        self._fd = fresh
        self._size = os.fstat(fresh).st_size

    def rotate(self, suffix: str) -> str:
        """Rename the file, open a new one and return the backup's path. On OSError, the old file stays open."""
        backup = f"{self.path}.{suffix}"
        os.rename(self.path, backup)
        self.reopen()
        return backup

    def purge(self, *, max_files: int) -> list[str]:
        """Delete backups beyond `max_files` and return their paths. Files that cannot be deleted are skipped."""
        directory, base = os.path.split(self.path)
        purged = []
        try:
            names = os.listdir(directory or ".")
        except OSError:
            return []
        for name in surplus_backups(names, base=base, max_files=max_files):
            backup = os.path.join(directory, name)
            try:
                os.unlink(backup)
            except OSError:
                continue
            purged.append(backup)
        return purged

    def close(self) -> None:
        os.close(self._fd)
