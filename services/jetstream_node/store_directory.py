"""The directory of a node's store: taking it, checking that this release can read it, and measuring it."""

from __future__ import annotations

import glob
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import quote

from services.shared.runtime.durable_file import QUARANTINE
from services.shared.runtime.held_directory import DirectoryHeldError, hold_directory

DIRECTORY: Final = "jetstream"
STREAMS: Final = "streams"
HELD_S: Final = 5.0
"""How long to wait for a server that is ending and still has the directory."""
TEMPORARY_HELD_S: Final = 0.5
_STAT_BLOCK_BYTES: Final = 512


class HeldDirectory(NamedTuple):
    """No other server uses the directory while `lock` is open."""

    path: str
    lock: int


def hold_store(store_dir: str, *, name: str) -> HeldDirectory:
    """Takes the configured store. Raises DirectoryHeldError if another server uses it.

    Release faf2cff gave a second server on one `store_dir` a directory named after it; one that exists is still used.
    """
    usual = os.path.join(store_dir, DIRECTORY)
    named = f"{usual}-{quote(name, safe='')}"
    path = named if name and os.path.isdir(named) else usual
    return HeldDirectory(path, hold_directory(path, holder=name, within_s=HELD_S))


def hold_temporary(store_dir: str, *, name: str) -> HeldDirectory:
    """Takes the first free directory, for a server without a `store_dir`."""
    usual = path = os.path.join(store_dir, DIRECTORY)
    number = 1
    while True:
        try:
            return HeldDirectory(path, hold_directory(path, holder=name, within_s=TEMPORARY_HELD_S))
        except DirectoryHeldError:
            number += 1
            path = f"{usual}-{number}"


def check_foreign_streams(directory: str, *, is_configured: bool, report: Callable[[str], None]) -> None:
    """Raises ValueError for a configured store that has only streams of nats-server. In other cases they are reported."""
    foreign = glob.glob(f"*/{STREAMS}/*/meta.inf", root_dir=directory)
    if not foreign:
        return
    text = (
        f"{directory} holds {len(foreign)} stream(s) in nats-server's format, which natsfleet cannot read. "
        "Run `nats account backup` against nats-server, start natsfleet on an empty store_dir, "
        "and run `nats account restore`"
    )
    if is_configured and not glob.glob(f"{STREAMS}/*/state.*", root_dir=directory):
        raise ValueError(text)
    report(text)


def usable_bytes(directory: str) -> int:
    """Free space plus what the store takes already, so that the sum is the same after a restart."""
    used = 0
    for folder, folders, names in os.walk(directory):
        folders[:] = [name for name in folders if name != QUARANTINE]
        for name in names:
            with suppress(FileNotFoundError):
                used += os.stat(os.path.join(folder, name)).st_blocks * _STAT_BLOCK_BYTES
    return shutil.disk_usage(directory).free + used


def quarantined(directory: str) -> list[str]:
    """The paths of everything that was set aside. The reason for each is in a `.txt` file beside it."""
    found = (
        path for folder in (QUARANTINE, f"log/{QUARANTINE}") for path in glob.glob(f"{folder}/*", root_dir=directory)
    )
    return sorted(os.path.join(directory, path) for path in found if not path.endswith(".txt"))
