"""Terminates a child when its parent dies, even by SIGKILL. Linux only.

The kernel sends the signal when the forking thread exits, so this relies on the supervisor being single-threaded.
"""

from __future__ import annotations

import os
from typing import Final

PR_SET_PDEATHSIG: Final = 1


class ParentGoneError(Exception):
    """The parent exited before the death signal was set."""


def set_parent_death_signal(signum: int, *, parent: int) -> None:
    """Request `signum` when `parent` exits. Raise ParentGoneError if it already has, or OSError if prctl fails."""
    import ctypes  # Takes 3 ms, so it is imported after the fork.

    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_PDEATHSIG, signum, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), "prctl(PR_SET_PDEATHSIG)")
    if os.getppid() != parent:
        raise ParentGoneError(f"parent {parent} has exited")
