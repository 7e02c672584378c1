"""The overlap search for API requests, which reports subjects that are too complex as an invalid configuration."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from services.jetstream_node.schema.errors import invalid_stream
from services.shared.subjects import overlap
from services.shared.subjects.overlap import Overlap, Pair, TooComplexError


def find_overlaps(left: Sequence[str], right: Sequence[str], *, covering: bool = False) -> Iterator[Overlap]:
    """Like `overlap.find_overlaps`, but raise ApiError."""
    try:
        yield from overlap.find_overlaps(left, right, covering=covering)
    except TooComplexError as error:
        raise invalid_stream(str(error)) from None


def find_first_pair(subjects: Sequence[str], *, covering: bool = False) -> Pair | None:
    """Like `overlap.find_first_pair`, but raise ApiError."""
    try:
        return overlap.find_first_pair(subjects, covering=covering)
    except TooComplexError as error:
        raise invalid_stream(str(error)) from None
