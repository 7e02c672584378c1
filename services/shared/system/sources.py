"""The state of a stream's mirror or sources."""

from __future__ import annotations

from typing import Final

import msgspec

HEARTBEAT_TIMEOUT_NS: Final = 15_000_000_000
"""An origin stream sends a heartbeat every second; after this long without one it counts as disconnected."""


class _External(msgspec.Struct, frozen=True):
    api: str = ""


class _Error(msgspec.Struct, frozen=True):
    description: str = ""


class Source(msgspec.Struct, frozen=True):
    """A mirror or source. `active` is the time in nanoseconds since the origin's last message or heartbeat, or -1."""

    name: str
    lag: int = 0
    active: int = -1
    external: _External = _External()
    error: _Error = _Error()

    @property
    def problem(self) -> str:
        """The error description, or an empty string while the origin is connected."""
        return self.error.description or (
            "" if 0 <= self.active < HEARTBEAT_TIMEOUT_NS else "no heartbeat from the origin"
        )
