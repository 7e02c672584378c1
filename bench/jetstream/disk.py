"""The disk's own limits, and eviction of files from the page cache."""

from __future__ import annotations

import contextlib
import os
import statistics
import tempfile
import time
from pathlib import Path

_PAGE_BYTES = 4096
_OVERWRITES = 200
_APPEND_BYTES = 8 * 1024 * 1024
_APPENDS = 8
_APPEND_RUNS = 3
_STALL_S = 0.02
_STEADY_S = 3.0
_STEADY_WAIT_S_MAX = 60.0
_STEADY_PAUSE_S = 0.005


def fdatasync_seconds(directory: Path) -> float:
    """Return the median time to overwrite 4 KiB of an existing file and fdatasync it."""
    seconds = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        # Page by page, because the kernel may write back a large folio as a whole.
        for _ in range(_OVERWRITES):
            file.write(bytes(_PAGE_BYTES))
        os.fsync(file.fileno())
        for page in range(_OVERWRITES):
            data, begin = os.urandom(_PAGE_BYTES), time.perf_counter()
            os.pwrite(file.fileno(), data, page * _PAGE_BYTES)
            os.fdatasync(file.fileno())
            seconds.append(time.perf_counter() - begin)
    return statistics.median(seconds)


def synced_bytes_per_second(
    directory: Path, *, size: int = _APPENDS * _APPEND_BYTES, runs: int = _APPEND_RUNS
) -> float:
    """Return the median rate of writing a new file of `size` bytes with an fdatasync after every 8 MiB."""
    data, rates = os.urandom(_APPEND_BYTES), []
    for _ in range(runs):
        with tempfile.TemporaryFile(dir=directory) as file:
            begin = time.perf_counter()
            for _ in range(size // _APPEND_BYTES):
                file.write(data)
                file.flush()
                os.fdatasync(file.fileno())
            rates.append(size / (time.perf_counter() - begin))
    return statistics.median(rates)


def evict(directory: Path) -> None:
    """Remove the files below `directory` from the page cache. Only clean pages can go, so each file is synced first."""
    for parent, _, names in os.walk(directory):
        for path in filter(Path.is_file, (Path(parent, name) for name in names)):
            # The server may delete a file at any time.
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                os.fsync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def wait_steady(directory: Path) -> None:
    """Wait until the disk has not stalled for a few seconds, or for a minute at most.

    A virtual machine that returns evicted pages to its host can freeze its disk meanwhile, whatever runs on it.
    """
    begin = steady_since = time.monotonic()
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        while (now := time.monotonic()) < min(steady_since + _STEADY_S, begin + _STEADY_WAIT_S_MAX):
            os.pwrite(file.fileno(), bytes(_PAGE_BYTES), 0)
            os.fdatasync(file.fileno())
            if time.monotonic() - now > _STALL_S:
                steady_since = time.monotonic()
            time.sleep(_STEADY_PAUSE_S)
