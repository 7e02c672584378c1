"""Native stack sampling of all threads (`engine/profile`)."""

from __future__ import annotations

from typing import TypeAlias

from services.shared.engine import _native

NativeSampler: TypeAlias = _native.Profile
"""Starts sampling when created; with `True`, samples each thread once.

Raises RuntimeError if one is already running.
"""


def next_tick() -> int:
    """Return the tick of the main thread's samples since the last call, to link them to the current Python stack."""
    return _native.profile_tick()
