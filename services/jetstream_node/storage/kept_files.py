"""Small checksummed files that a node must have, and their repair while it runs.

See `docs/design/storage.md#required-files`.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from natsfleet.shared.files.atomic_write import CorruptFileError, quarantine_file, read_checksummed, write_checksummed


class StoredCopy(NamedTuple):
    """One of two copies of a file. `text` is None if it is missing, or if `damage` says why it is unusable."""

    path: str
    text: str | None
    damage: str = ""

    @property
    def problem(self) -> str:
        """Why the copy is unusable, or an empty string."""
        return self.damage or ("" if self.text is not None else f"{self.path} is missing")

    def set_aside(self) -> str:
        """Quarantine the file if it is damaged, and return `problem` with its new place. May raise OSError."""
        if not self.damage:
            return self.problem
        return f"{self.damage}; it was moved to {quarantine_file(self.path, reason=self.damage)}"


def read_copy(directory: str, name: str) -> StoredCopy:
    """Read a checksummed file. May raise OSError."""
    path = os.path.join(directory, name)
    try:
        return StoredCopy(path, read_checksummed(path))
    except CorruptFileError as error:
        return StoredCopy(path, None, str(error))


class _Fingerprint(NamedTuple):
    inode: int
    size: int
    changed_ns: int


class _Kept(NamedTuple):
    text: str
    fingerprint: _Fingerprint | None


def _fingerprint(path: str) -> _Fingerprint | None:
    with suppress(FileNotFoundError):
        status = os.stat(path)
        return _Fingerprint(status.st_ino, status.st_size, status.st_ctime_ns)
    return None


class KeptFiles:
    """Remembers what some files of a directory hold, and writes them again if another program changes them."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._files: dict[str, _Kept] = {}
        self._unreported: list[str] = []
        """The paths of kept files that `write` has found missing."""

    def keep(self, name: str, text: str) -> None:
        """Note that a file holds `text`."""
        self._files[name] = _Kept(text, None)

    def write(self, name: str, text: str) -> None:
        """Replace a file durably. May raise OSError."""
        # A write can fail after its rename, so the old text is no longer a reference.
        was_kept = self._files.pop(name, None) is not None
        path = os.path.join(self._directory, name)
        existed = write_checksummed(path, text)
        if was_kept and not existed:
            self._unreported.append(path)
        self.keep(name, text)

    def release(self) -> None:
        """Stop keeping all files."""
        self._files.clear()

    def restore(self, report: Callable[[str], None]) -> None:
        """Write and report the files that are missing or changed. After an OSError, the next call tries again."""
        while self._unreported:
            report(f"JetStream: {self._unreported.pop(0)} is missing. It was written again")
        for name, kept in self._files.items():
            path = os.path.join(self._directory, name)
            if (fingerprint := _fingerprint(path)) is not None and fingerprint == kept.fingerprint:
                continue
            if (found := read_copy(self._directory, name)).text != kept.text:
                problem = found.set_aside() or f"{path} is outdated or was modified"
                write_checksummed(path, kept.text)
                report(f"JetStream: {problem}. It was written again")
                fingerprint = None
            self._files[name] = _Kept(kept.text, fingerprint)
