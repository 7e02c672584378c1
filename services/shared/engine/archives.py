"""Native per-message processing of backup archives."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from services.shared.engine import _native

FileStoreReader = _native.FileStoreReader
drop_origin_identities = _native.drop_origin_identities


class SequenceRange(NamedTuple):
    """An inclusive range of sequences."""

    first: int
    last: int


class Summary(msgspec.Struct, frozen=True):
    """Summary of the complete messages at the start of a buffer. The selected ones are in `buffer[start:end]`."""

    start: int
    end: int
    messages: int
    last_seq: int
    invalid_seq: int
    """Sequence of an invalid message, or 0.

    Invalid means whitespace in the subject, a subject over 32 KiB, or a sequence out of range or order.
    """
    gaps: list[SequenceRange]
    sources: dict[str, int]
    """The last origin sequence in `Nats-Stream-Source` headers, by "NAME FILTER"."""


class JoinSide(NamedTuple):
    """The bytes consumed from one buffer, and its entries whose sequence also occurs in the other."""

    consumed: int
    matched: bytes


def summarize(entries: bytes, *, after: int = 0) -> Summary:
    """Summarize the messages with a sequence above `after`."""
    return msgspec.json.decode(_native.summarize_entries(entries, after), type=Summary)


def join(left: bytes, right: bytes) -> list[JoinSide]:
    """Join two buffers by sequence until either one ends."""
    return [JoinSide(*side) for side in _native.join_entries(left, right)]
