"""Recognizes an origin stream that was recreated, or that has lost its tail.

An identity distinguishes a stream from its predecessor of the same name. A source sends the identity it expects. On a
mismatch the origin returns an error with the current identity, and the source restarts from the beginning.

If the origin has lost its tail, a source goes back and copies the new messages. A mirror has given their sequences to
the lost ones, so it differs from its origin for good. It records that in the identity field of its progress, for which
a mirror has no other use. A mirror of a natsfleet bucket is rebuilt instead.

The stream worker finds a lost tail, from the history that a natsfleet origin sends it or else from timestamps. See
`docs/design/copies.md`.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.copy_requests import IDENTITY_HEADER, CopyRequest, parse_identity
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.lines import encode_headers, escape

_DIFFERS_FROM: Final = "differs from "
UNKNOWN: Final = "unknown"
"""Placeholder that matches no stream."""


class HistoryChange(Struct, frozen=True, kw_only=True):
    """The origin's messages after `seq` have not been copied."""

    seq: int
    is_loss: bool
    """The origin has used the next sequence again. Otherwise it was restored, and `seq` is the source's position."""


def mark_mirror(*, equal_until: int) -> str:
    """Return the identity of a mirror that equals its origin only up to this sequence."""
    return f"{_DIFFERS_FROM}{equal_until + 1}"


def describe_difference(identity: str) -> ApiError | None:
    """Return the error of a mirror with this identity, if it differs from its origin."""
    if not identity.startswith(_DIFFERS_FROM):
        return None
    return ApiError(
        ErrorCode.MIRROR_SETUP_FAILED,
        f"the mirror differs from its origin from sequence {identity.removeprefix(_DIFFERS_FROM)} on: the origin lost "
        "messages or was recreated, and uses their sequences again; save what only the mirror holds, and recreate it",
    )


def describe_rebuild() -> ApiError:
    """Return the error of a mirror that copies its bucket again."""
    return ApiError(
        ErrorCode.MIRROR_SETUP_FAILED,
        "the mirror is being rebuilt, because its origin was restored or recreated, or has lost its last changes, "
        "or because max_payload now admits a skipped message; "
        "until it has caught up, it answers from its old copy, or not at all if it had to drop that",
    )


def compute_identity(stream: Stream) -> str:
    """Derive a stream's identity from its creation time."""
    return short_hash(stream.created)


def check_identity(stream: Stream, config: ConsumerConfig, headers: bytes) -> None:
    """Raise ApiError if the requesting mirror or source expects a different stream identity."""
    if (config.direct or config.sourcing) and parse_identity(headers) not in (None, "", compute_identity(stream)):
        raise ApiError(
            ErrorCode.STREAM_IDENTITY_MISMATCH, f"consumer's stream identity does not match: {compute_identity(stream)}"
        )


def build_identity_header(expected: str, *, copy: CopyRequest | None = None) -> bytes:
    """Build the headers of a create or reset request for a sourcing consumer."""
    fields = {IDENTITY_HEADER: escape(expected) or UNKNOWN}
    if copy is not None:
        fields |= copy.to_header()
    return encode_headers(fields)


def build_identity_response_header(stream: Stream) -> bytes:
    """Build the headers of the response to a mirror or source."""
    return build_identity_header(compute_identity(stream))
