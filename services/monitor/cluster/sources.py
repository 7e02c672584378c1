"""The state of a stream's mirror or sources, from `/jsz`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from services.monitor.system.shapes import instance_of, record
from services.shared.system.sources import Source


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
