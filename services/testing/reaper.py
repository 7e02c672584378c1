"""A process that kills a test process's servers and removes their folders when that process has ended, even by SIGKILL.

It reads one line from a pipe for each folder that is created or removed, and the kernel closes that pipe with the test
process. A server is recognized by its output, which goes to a file in such a folder. That holds from before the server's
first instruction, so there is no moment in which a server is unknown. A parent death signal would not do, because the
kernel sends it when the starting thread ends.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Set
from typing import Final

from natsfleet.shared.linux.process_table import find_output_path, list_pids
from natsfleet.testing.sessions import end_session

CREATED: Final = "created"
REMOVED: Final = "removed"


def encode_change(change: str, folder: str) -> bytes:
    """Return the line that reports a folder as CREATED or REMOVED."""
    return f"{change} {os.fsencode(folder).hex()}\n".encode()


def main() -> int:
    """Follow the changes until the pipe closes, and clean up."""
    folders: set[str] = set()
    for line in sys.stdin:
        change, encoded = line.split()
        folder = os.fsdecode(bytes.fromhex(encoded))
        if change == CREATED:
            folders.add(folder)
        else:
            folders.discard(folder)
    if folders:
        _clean_up(folders)
    return 0


def _clean_up(folders: Set[str]) -> None:
    for pid in list_pids():
        if os.path.dirname(find_output_path(pid)) in folders:
            end_session(pid)
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
