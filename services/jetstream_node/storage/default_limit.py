"""The default `max_file_store`, which a node that has started on a full disk raises when the disk gets room."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from natsfleet.jetstream_node.storage.directory import usable_bytes

DEFAULT_LIMIT_FRACTION: Final = 0.75
"""Fraction of memory and disk that streams may use if no limit is configured."""
FULL_DISK_FREE_FRACTION: Final = 0.1
GROWTH_FRACTION: Final = 0.01
"""The store is measured again when this much of the disk has become free."""


def measure_default_limit(directory: str) -> int:
    return int(usable_bytes(directory) * DEFAULT_LIMIT_FRACTION)


def is_nearly_full(directory: str) -> bool:
    disk = shutil.disk_usage(directory)
    return disk.free < disk.total * FULL_DISK_FREE_FRACTION


class FreeSpaceWatch:
    """Passes the default limit to `on_limit` whenever the free space has grown."""

    def __init__(self, directory: str, on_limit: Callable[[int], None]) -> None:
        self._directory = directory
        self._on_limit = on_limit
        self._least_free_bytes = 0

    async def check(self) -> None:
        with suppress(OSError):  # The store itself reports a disk that fails.
            disk = shutil.disk_usage(self._directory)
            self._least_free_bytes = min(self._least_free_bytes, disk.free)
            if disk.free > self._least_free_bytes + disk.total * GROWTH_FRACTION:
                self._least_free_bytes = disk.free
                limit = await trio.to_thread.run_sync(measure_default_limit, self._directory, abandon_on_cancel=True)
                self._on_limit(limit)
