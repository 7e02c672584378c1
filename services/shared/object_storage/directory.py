"""Objects as the files of a directory."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from natsfleet.shared.files.atomic_write import fsync_directory, write_atomically
from natsfleet.shared.object_storage.storage import Listed

_DIRECTORY_MODE: Final = 0o700


class DirectoryStorage:
    """Keeps each object in a file that only its owner can read.

    If the root `must_exist`, its absence is an error, because it may be on a file system that is not mounted. Otherwise
    the first object creates it.
    """

    def __init__(self, root: Path, *, must_exist: bool = False) -> None:
        self._root = root.absolute()
        self._must_exist = must_exist

    def __str__(self) -> str:
        return str(self._root)

    def get(self, name: str) -> bytes | None:
        try:
            return (self._root / name).read_bytes()
        except FileNotFoundError:
            self._check_root()
            return None

    def get_range(self, name: str, *, offset: int, size: int) -> bytes | None:
        try:
            with (self._root / name).open("rb") as file:
                file.seek(offset)
                return file.read(size)
        except FileNotFoundError:
            self._check_root()
            return None

    def put(self, name: str, data: bytes) -> None:
        self._check_root()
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
        path = self._root / name
        try:
            path.unlink()
            fsync_directory(str(path.parent))
        except FileNotFoundError:
            self._check_root()

    def list(self, folder: str) -> dict[str, Listed]:
        self._check_root()
        found = {}
        for parent, _, files in os.walk(self._root / folder, onerror=_raise_unless_missing):
            for path in (Path(parent, file) for file in files):
                with suppress(FileNotFoundError):
                    status = path.stat()
                    found[str(path.relative_to(self._root))] = Listed(status.st_size, status.st_mtime)
        return found

    def list_folders(self, folder: str) -> set[str]:
        try:
            with os.scandir(self._root / folder) as entries:
                return {entry.name for entry in entries if entry.is_dir()}
        except FileNotFoundError:
            self._check_root()
            return set()

    def remove_folder(self, folder: str) -> None:
        with suppress(OSError):
            (self._root / folder).rmdir()

    def _check_root(self) -> None:
        if self._must_exist and not self._root.is_dir():
            raise FileNotFoundError(errno.ENOENT, "the directory does not exist", str(self._root))


def _create_directory(path: Path) -> None:
    if not path.is_dir():
        _create_directory(path.parent)
        path.mkdir(_DIRECTORY_MODE, exist_ok=True)
        fsync_directory(str(path.parent))


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
