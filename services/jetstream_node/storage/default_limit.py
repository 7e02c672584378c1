"""The default `max_file_store`, which a node that has started on a full disk raises when the disk gets room."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from services.jetstream_node.storage.directory import usable_bytes
from services.shared.process.ticks import wait_for_tick

DEFAULT_LIMIT_FRACTION: Final = 0.75
"""Fraction of memory and disk that streams may use if no limit is configured."""
FULL_DISK_FREE_FRACTION: Final = 0.1
GROWTH_FRACTION: Final = 0.01
"""The store is measured again when this much of the disk has become free."""
CHECK_INTERVAL_S: Final = 2.0


def measure_default_limit(directory: str) -> int:
    return int(usable_bytes(directory) * DEFAULT_LIMIT_FRACTION)


def is_nearly_full(directory: str) -> bool:
    disk = shutil.disk_usage(directory)
    return disk.free < disk.total * FULL_DISK_FREE_FRACTION


async def follow_free_space(directory: str, on_limit: Callable[[int], None]) -> None:
    """Pass the default limit to `on_limit` whenever the free space has grown."""
    least_free_bytes = 0
    while True:
        await wait_for_tick(CHECK_INTERVAL_S)
        with suppress(OSError):  # The store itself reports a disk that fails.
            disk = await trio.to_thread.run_sync(shutil.disk_usage, directory, abandon_on_cancel=True)
            least_free_bytes = min(least_free_bytes, disk.free)
            if disk.free > least_free_bytes + disk.total * GROWTH_FRACTION:
                least_free_bytes = disk.free
                on_limit(await trio.to_thread.run_sync(measure_default_limit, directory, abandon_on_cancel=True))
