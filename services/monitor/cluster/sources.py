"""The state of a stream's mirror or sources, from `/jsz`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from services.monitor.system.shapes import instance_of, record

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


class _Stream(msgspec.Struct, frozen=True):
    sources: list[Source] = []
    mirror: Source | None = None


STREAM_SOURCES: Final = record({}, sources=instance_of(list[Source]), mirror=instance_of(Source | None))
"""The shape that `parse_sources` needs."""


def parse_sources(stream_detail: Mapping[str, object]) -> list[Source]:
    """Return one entry per origin stream.

    If an origin is sourced with several filters, return the least healthy entry.
    """
    stream = msgspec.convert(stream_detail, _Stream)
    ranked = sorted(filter(None, [stream.mirror, *stream.sources]), key=lambda source: (source.problem, source.lag))
    return list({(source.name, source.external): source for source in ranked}.values())
