"""Per-message work on backup archives (`engine/streams/src/backup`)."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from services.shared.engine import _native

FileStoreReader = _native.FileStoreReader


class SequenceRange(NamedTuple):
    """Both ends are included."""

    first: int
    last: int


class Summary(msgspec.Struct, frozen=True):
    """The complete messages at the front of a buffer. Those asked for are in `buffer[start:end]`."""

    start: int
    end: int
    messages: int
    last_seq: int
    invalid_seq: int
    """A message whose subject has whitespace or exceeds 32 KiB, or whose sequence is out of range or order; otherwise 0."""
    gaps: list[SequenceRange]
    sources: dict[str, int]
    """The last origin sequence in `Nats-Stream-Source` headers, by "NAME FILTER"."""


class JoinSide(NamedTuple):
    """How many bytes of a buffer were read, and its entries whose sequence the other buffer has too."""

    consumed: int
    matched: bytes


def summarize(entries: bytes, *, after: int = 0) -> Summary:
    """Describes the messages with a sequence above `after`."""
    return msgspec.json.decode(_native.summarize_entries(entries, after), type=Summary)


def join(left: bytes, right: bytes) -> list[JoinSide]:
    """Joins two buffers by sequence until one of them ends."""
    return [JoinSide(*side) for side in _native.join_entries(left, right)]
