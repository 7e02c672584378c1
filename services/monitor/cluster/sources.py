"""The state of a stream's mirror or sources, from `/jsz`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

SILENT_NS: Final = 15_000_000_000
"""An origin sends a heartbeat every second."""


class _External(msgspec.Struct, frozen=True):
    api: str = ""


class _Error(msgspec.Struct, frozen=True):
    description: str = ""


class Source(msgspec.Struct, frozen=True):
    """`active` is the time since the origin's last message or heartbeat in nanoseconds, or -1."""

    name: str
    lag: int = 0
    active: int = -1
    external: _External = _External()
    error: _Error = _Error()

    @property
    def problem(self) -> str:
        """Empty while the origin is connected."""
        return self.error.description or ("" if 0 <= self.active < SILENT_NS else "no heartbeat from the origin")


class _Stream(msgspec.Struct, frozen=True):
    sources: list[Source] = []
    mirror: Source | None = None


def sources_of(stream_detail: Mapping[str, object]) -> list[Source]:
    """One entry per origin: of several filters on one stream, the one that is worst off."""
    stream = msgspec.convert(stream_detail, _Stream)
    ranked = sorted(filter(None, [stream.mirror, *stream.sources]), key=lambda each: (each.problem, each.lag))
    return list({(source.name, source.external): source for source in ranked}.values())
