"""Atomic, crash-safe writes of small files.

Checksummed files start with a line holding the SHA-256 of the rest, which is verified on read.
"""

from __future__ import annotations

import errno
import hashlib
import os

_MODE = 0o600
_DIRECTORY_MODE = 0o700
QUARANTINE = "quarantine"


class CorruptFileError(Exception):
    """A file does not match its checksum."""


def write_checksummed(path: str, text: str) -> bool:
    """Atomically replace a file with `text` and its checksum, and fsync it. Return whether it existed. May raise OSError."""
    data = text.encode()
    return write_atomically(path, f"{hashlib.sha256(data).hexdigest()}\n".encode() + data)


def write_atomically(path: str, data: bytes, *, syncs_directory: bool = True) -> bool:
    """Atomically replace a file with `data`, and fsync the file and its directory.

    Without `syncs_directory`, the caller must fsync the directory. Return whether the file existed. May raise OSError.
    """
    temp_path = f"{path}.new"
    fd = os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, _MODE)
    with open(fd, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(fd)
    existed = os.path.exists(path)
    os.replace(temp_path, path)
    if syncs_directory:
        fsync_directory(os.path.dirname(path))
    return existed


def is_disk_full(error: OSError) -> bool:
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


def fsync_directory(path: str) -> None:
    """Make a directory's entries durable. May raise OSError."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def read_checksummed(path: str) -> str | None:
    """Return the file's content, or None if it does not exist. May raise CorruptFileError or OSError."""
    try:
        with open(path, "rb") as file:
            checksum, _, data = file.read().partition(b"\n")
    except FileNotFoundError:
        return None
    if checksum != hashlib.sha256(data).hexdigest().encode():
        raise CorruptFileError(f"{path} is corrupt: checksum mismatch")
    return data.decode()


def quarantine_file(path: str, *, reason: str) -> str:
    """Move a file to the quarantine directory, write `reason` next to it, and return its new path.

    May raise OSError.
    """
    directory, name = os.path.split(path)
    quarantine_dir = os.path.join(directory, QUARANTINE)
    os.makedirs(quarantine_dir, mode=_DIRECTORY_MODE, exist_ok=True)
    number = 1
    while os.path.exists(target := os.path.join(quarantine_dir, f"{name}-{number}")):
        number += 1
    with open(f"{target}.txt", "w", encoding="utf-8") as file:
        file.write(f"{reason}\n")
    os.rename(path, target)
    return target
