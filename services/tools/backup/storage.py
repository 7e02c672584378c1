"""The place that holds a backup's objects, and its implementation as a directory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.files.atomic_write import fsync_directory, write_atomically

_DIRECTORY_MODE: Final = 0o700


class OutageError(CommandError):
    """The storage has not answered for so long that no other object is worth a try."""


class Listed(NamedTuple):
    """An object's size, and its modification time by the storage's clock."""

    size: int
    modified_s: float


class Storage(Protocol):
    """Named objects. Every method blocks, and raises OSError or CommandError. As text it is its location."""

    def get(self, name: str) -> bytes | None:
        """Return an object, or None if it does not exist."""

    def put(self, name: str, data: bytes) -> None:
        """Create or replace an object atomically, and return once it is durable."""

    def delete(self, name: str) -> None:
        """Delete an object if it exists."""

    def list(self, folder: str) -> dict[str, Listed]:
        """Return the objects below a folder, by their whole names."""


class DirectoryStorage:
    """Keeps each object in a file that only its owner can read."""

    def __init__(self, root: Path) -> None:
        self._root = root.absolute()

    def __str__(self) -> str:
        return str(self._root)

    def get(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            return None

    def put(self, name: str, data: bytes) -> None:
        path = self._root / name
        _create_directory(path.parent)
        try:
            write_atomically(str(path), data)
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(path)) from None  # a full disk names no file
        finally:
            with suppress(OSError):
                os.unlink(f"{path}.new")  # it is left only after a failure or an interruption

    def delete(self, name: str) -> None:
        with suppress(FileNotFoundError):
            (path := self._root / name).unlink()
            fsync_directory(str(path.parent))

    def list(self, folder: str) -> dict[str, Listed]:
        found = {}
        for parent, _, files in os.walk(self._root / folder, onerror=_raise_unless_missing):
            for path in (Path(parent, file) for file in files):
                with suppress(FileNotFoundError):
                    status = path.stat()
                    found[str(path.relative_to(self._root))] = Listed(status.st_size, status.st_mtime)
        return found


def _create_directory(path: Path) -> None:
    if not path.is_dir():
        _create_directory(path.parent)
        path.mkdir(_DIRECTORY_MODE, exist_ok=True)
        fsync_directory(str(path.parent))


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
