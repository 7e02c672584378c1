"""Simulated disk corruption: bit flips, truncation and stale blocks."""

from __future__ import annotations

import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

CHUNK = 4096
"""Size of the blocks that a disk loses or reverts as a unit."""

Corruption = Callable[[Path, random.Random], None]


def written_length(path: Path) -> int:
    """Return a file's length without trailing zeros. WAL segments are preallocated."""
    return len(path.read_bytes().rstrip(b"\0"))


def flip_bit(path: Path, rng: random.Random) -> None:
    """Flip one bit of a nonzero byte. Corrupting the zero padding would have no effect."""
    content = path.read_bytes()
    end = len(content.rstrip(b"\0"))
    offset = rng.randrange(end)
    while content[offset] == 0:
        offset = rng.randrange(end)
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(bytes([content[offset] ^ 1 << rng.randrange(8)]))


def truncate(path: Path, rng: random.Random) -> None:
    """Truncate the file at a random offset within its written data."""
    with path.open("r+b") as file:
        file.truncate(rng.randrange(written_length(path)))


class StaleChunks:
    """Copies a directory, and later reverts a random half of a file's changed blocks to that copy."""

    def __init__(self, folder: Path, copy: Path) -> None:
        self._folder = folder
        self._copy = copy
        shutil.copytree(folder, copy)

    def __call__(self, path: Path, rng: random.Random) -> None:
        old = self._copy / path.relative_to(self._folder)
        if not old.exists():
            return
        before, now = old.read_bytes(), path.read_bytes()
        with path.open("r+b") as file:
            for offset in range(0, min(len(before), len(now)), CHUNK):
                chunk = before[offset : offset + CHUNK]
                if chunk != now[offset : offset + CHUNK] and len(chunk) == CHUNK and rng.randrange(2):
                    file.seek(offset)
                    file.write(chunk)


def iter_store_files(folder: Path, *patterns: str) -> Iterator[Path]:
    """Yield the nonempty files of a JetStream store that match these globs."""
    for pattern in patterns:
        yield from (
            path for path in sorted((folder / "jetstream").glob(pattern)) if path.is_file() and written_length(path)
        )


def corrupt_files(folder: Path, *patterns: str, corrupt: Corruption, rng: random.Random) -> int:
    """Corrupt each matching file once and return the number of files."""
    paths = list(iter_store_files(folder, *patterns))
    for path in paths:
        corrupt(path, rng)
    return len(paths)
