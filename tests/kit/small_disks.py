"""Disks that are small enough to be filled, and one that promises more than it has. They need root: mounting does."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PIECE_BYTES = 1 << 20


@contextmanager
def small_disk(folder: Path, *, megabytes: int) -> Iterator[Path]:
    """A file system of its own in `folder`, in memory, with so much room."""
    with _mounted(folder, "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs"):
        yield folder


@contextmanager
def overbooked_disk(folder: Path, *, megabytes: int) -> Iterator[tuple[Path, Path]]:
    """A file system of this size, and the small disk below it, which has hardly more room.

    What others write to the lower one is missing above: writing succeeds there, and syncing fails, with "no space left" once
    and then with "input/output error", as with storage that was promised to several.
    """
    below, above = folder / "below", folder / "above"
    below.mkdir()
    above.mkdir()
    with small_disk(below, megabytes=megabytes + megabytes // 8):
        image = below / "image"
        with image.open("wb") as file:
            file.truncate(megabytes << 20)
        _run("mkfs.ext2", "-q", "-F", str(image))
        with _mounted(above, "-t", "ext2", "-o", "loop", str(image)):
            yield above, below


def fill(folder: Path) -> Path:
    """Takes all the room there is; gives the file that has it."""
    filler = folder / "filler"
    with filler.open("wb", buffering=0) as file:
        try:
            while file.write(b"x" * PIECE_BYTES):
                pass
        except OSError:
            return filler
    raise AssertionError(f"{folder} took nothing and said nothing")


@contextmanager
def _mounted(folder: Path, *arguments: str) -> Iterator[None]:
    _run("mount", *arguments, str(folder))
    try:
        yield
    finally:
        # Threads of a killed server may still be closing their files.
        _run("umount", "--lazy", str(folder))


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{' '.join(command)} failed (it needs root): {done.stderr}"
