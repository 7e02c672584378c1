"""Small and thin-provisioned file systems for disk-full tests. Mounting them requires root."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CHUNK_BYTES = 1 << 20


@contextmanager
def small_disk(directory: Path, *, megabytes: int) -> Iterator[Path]:
    """Mount a tmpfs of the given size on `directory`."""
    with _mounted(directory, "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs"):
        yield directory


@contextmanager
def thin_provisioned_disk(directory: Path, *, megabytes: int) -> Iterator[tuple[Path, Path]]:
    """Yield a file system of the given size and the slightly larger tmpfs that holds its sparse image.

    Once the backing tmpfs is full, writes still succeed but fsync fails, first with ENOSPC and then with EIO, as on
    overcommitted storage.
    """
    backing, mount_point = directory / "below", directory / "above"
    backing.mkdir()
    mount_point.mkdir()
    with small_disk(backing, megabytes=megabytes + megabytes // 8):
        image = backing / "image"
        with image.open("wb") as file:
            file.truncate(megabytes << 20)
        _run("mkfs.ext2", "-q", "-F", str(image))
        with _mounted(mount_point, "-t", "ext2", "-o", "loop", str(image)):
            yield mount_point, backing


def fill(directory: Path) -> Path:
    """Fill the file system and return the path of the filler file."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file:
        try:
            while file.write(b"x" * CHUNK_BYTES):
                pass
        except OSError:
            return filler
    raise AssertionError(f"a write to {directory} returned 0 without an error")


@contextmanager
def _mounted(directory: Path, *arguments: str) -> Iterator[None]:
    _run("mount", *arguments, str(directory))
    try:
        yield
    finally:
        # Threads of a killed server may still be closing their files.
        _run("umount", "--lazy", str(directory))


def _run(*command: str) -> None:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{' '.join(command)} failed (it needs root): {result.stderr}"
