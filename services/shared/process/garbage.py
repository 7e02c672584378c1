"""Pauses the cyclic garbage collector during imports and other phases that allocate mostly long-lived objects."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


def pause() -> None:
    """Disable the collector."""
    gc.disable()


def resume() -> None:
    """Enable the collector, exempting all existing objects."""
    gc.freeze()
    gc.enable()


@contextmanager
def gc_paused() -> Iterator[None]:
    """Disable the collector while building a large structure, then restore its previous state."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
