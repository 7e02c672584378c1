"""What a mirror or source knows about an origin that has lost its tail.

A source goes back and copies the new messages. A mirror has given their sequences to the lost ones, so it differs from
its origin for good. It records that in the identity field of its progress, for which a mirror has no other use.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.jetstream_node.schema.errors import ApiError
from services.shared.wire.jetstream_errors import ErrorCode

_DIFFERS_FROM: Final = "differs from "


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
