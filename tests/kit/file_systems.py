"""Real file systems for a store. Mounting them requires root, and `make tools` installs the programs that make them."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from pathlib import Path
from typing import Final

from tests.kit.small_disks import mounted, run_as_root, small_disk

MEGABYTES_MIN: Final = 300
"""The size of the smallest XFS."""


class FileSystem(StrEnum):
    EXT4 = "ext4"
    XFS = "xfs"
    BTRFS = "btrfs"
    TMPFS = "tmpfs"


DISK_FILE_SYSTEMS: Final = (FileSystem.EXT4, FileSystem.XFS, FileSystem.BTRFS)


@contextmanager
def new_file_system(directory: Path, kind: FileSystem, *, megabytes: int = MEGABYTES_MIN) -> Iterator[Path]:
    """Mount an empty file system on `directory`. Its image is sparse, and goes with the mount."""
    if kind is FileSystem.TMPFS:
        with small_disk(directory, megabytes=megabytes):
            yield directory
        return
    mkfs = shutil.which(f"mkfs.{kind}")
    assert mkfs, f"mkfs.{kind} is missing; run `make tools`"
    with tempfile.NamedTemporaryFile(dir=directory.parent, suffix=".image") as image:
        image.truncate(megabytes << 20)
        run_as_root(mkfs, "-q", image.name)
        with mounted(directory, "-t", kind, "-o", "loop", image.name):
            yield directory


@contextmanager
def as_image_layer(directory: Path, *, scratch: Path) -> Iterator[Path]:
    """Cover `directory` with an overlay whose lower layer is its present content. Changes go to `scratch`.

    As under Docker, a directory of the lower layer cannot be renamed.
    """
    upper, work = scratch / "upper", scratch / "work"
    upper.mkdir(parents=True)
    work.mkdir()
    options = f"lowerdir={directory},upperdir={upper},workdir={work},redirect_dir=off"
    with mounted(directory, "-t", "overlay", "-o", options, "overlay"):
        yield directory
