"""Files that exist only in memory, and that processes share by their descriptor."""

from __future__ import annotations

import os


def create_memory_file(name: str) -> int:
    """Return the descriptor of a new, empty file. The name only labels it in the list of a process's descriptors."""
    return os.memfd_create(name)
