"""Simulate power loss by rolling back a killed server's writes that were not fsynced.

An LD_PRELOAD library (`unsynced_writes.c`, compiled on demand) records how to undo each write and discards the record
on fsync. The server needs no test hooks, and writes from Python and from the engine are treated alike. Undo logs are
kept per inode:

- `INODE.bytes`: repeated records of old file size, offset and length (8 bytes each), then the overwritten bytes.
- `INODE.names`: `made NAME` or `renamed DIR OLD NEW SAVED`, where SAVED is the file that the rename replaced.

Deletions are never rolled back.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from pathlib import Path

from tests.kit.preload import build_preload_library

UNDO_HEADER = struct.Struct("<QQQ")


class PowerLossSimulator:
    """Tracks a server's unsynced writes under one directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._undo_dir = directory.with_name(f"{directory.name}.unsynced")
        self._undo_dir.mkdir(exist_ok=True)

    def environment(self) -> dict[str, str]:
        """Return the environment variables that enable write tracking in a server."""
        return {
            "LD_PRELOAD": str(build_preload_library("unsynced_writes")),
            "UNSYNCED_BELOW": str(self._directory),
            "UNSYNCED_NOTES": str(self._undo_dir),
        }

    def cut_power(self) -> int:
        """Roll back unsynced changes after the server was killed, and return how many there were."""
        undone = 0
        for undo_log in self._undo_dir.glob("*.names"):
            for line in reversed(undo_log.read_text().splitlines()):
                directory = self._inodes().get(int(undo_log.stem))
                undone += self._undo_directory_change(directory, *line.split("\t")) if directory is not None else 0
        inodes = self._inodes()
        for undo_log in self._undo_dir.glob("*.bytes"):
            if int(undo_log.stem) in inodes:
                undone += undo_writes(inodes[int(undo_log.stem)], undo_log.read_bytes())
        for undo_log in self._undo_dir.iterdir():
            undo_log.unlink()
        return undone

    def _inodes(self) -> dict[int, Path]:
        paths = (self._directory, *self._directory.rglob("*"))
        return {path.stat().st_ino: path for path in paths}

    def _undo_directory_change(self, directory: Path, operation: str, *args: str) -> int:
        if operation == "made":
            with suppress(FileNotFoundError):
                (directory / args[0]).unlink()
                return 1
            return 0
        source_inode, old, new, saved = args
        source_dir = self._inodes().get(int(source_inode))
        if not (directory / new).exists() or source_dir is None:
            return 0  # renamed again or deleted since
        (directory / new).rename(source_dir / old)
        if saved:
            (self._undo_dir / saved).rename(directory / new)
        return 1


def undo_writes(path: Path, undo_log: bytes) -> int:
    """Apply an undo log to a file and return the number of writes rolled back."""
    entries, position = [], 0
    while position + UNDO_HEADER.size <= len(undo_log):
        size, offset, length = UNDO_HEADER.unpack_from(undo_log, position)
        position += UNDO_HEADER.size
        entries.append((size, offset, undo_log[position : position + length]))
        position += length
    with path.open("r+b") as file:
        for size, offset, old_data in reversed(entries):
            os.pwrite(file.fileno(), old_data, offset)
            file.truncate(size)
    return len(entries)
