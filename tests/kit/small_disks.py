"""Small and thin-provisioned file systems for disk-full tests. Mounting them requires root."""

from __future__ import annotations

import errno
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PIECE_BYTES = (16 << 20, 1 << 20, 64 << 10, 4 << 10)


@contextmanager
def small_disk(directory: Path, *, megabytes: int) -> Iterator[Path]:
    """Mount a tmpfs of the given size on `directory`."""
    with mounted(directory, "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs"):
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
        run_as_root("mkfs.ext2", "-q", "-F", str(image))
        with mounted(mount_point, "-t", "ext2", "-o", "loop", str(image)):
            yield mount_point, backing


def fill(directory: Path) -> Path:
    """Fill the file system to its last block, and return the path of the filler file."""
    filler = directory / "filler"
    with filler.open("ab", buffering=0) as file:
        # A file system gives back what it had set aside for pending writes once they are done.
        while _append_until_full(file.fileno()):
            run_as_root("sync", "--file-system", str(directory))
    return filler


def _append_until_full(fd: int) -> bool:
    """Return whether the file has grown."""
    start = os.fstat(fd).st_size
    for size in PIECE_BYTES:
        try:
            while True:
                os.posix_fallocate(fd, os.fstat(fd).st_size, size)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
    return os.fstat(fd).st_size > start


@contextmanager
def mounted(directory: Path, *arguments: str) -> Iterator[None]:
    run_as_root("mount", *arguments, str(directory))
    try:
        yield
    finally:
        # Threads of a killed server may still be closing their files.
        run_as_root("umount", "--lazy", str(directory))


def run_as_root(*command: str) -> None:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"{' '.join(command)} failed (it needs root): {result.stderr}"
