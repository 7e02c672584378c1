"""Values of the JetStream API that both the server and its tools check."""

from __future__ import annotations

import re
from typing import Annotated, Final, TypeAlias

import msgspec

Sequence: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]

_INVALID_NAME_CHARS: Final = re.compile(r"[ \t\r\n\f.*>\\/]")


class SequencePair(msgspec.Struct, frozen=True):
    """A delivery's sequence in the consumer and in the stream."""

    consumer_seq: Sequence = 0
    stream_seq: Sequence = 0


class ErrorInfo(msgspec.Struct, frozen=True):
    """The `error` object of a response."""

    code: int
    err_code: int
    description: str


def is_valid_name(text: str) -> bool:
    """Return whether all characters are allowed in a stream or consumer name. The length is not checked."""
    return not _INVALID_NAME_CHARS.search(text)
