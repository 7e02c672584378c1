"""Refuses the restored consumers that would publish for a user who may not write to every stream.

A router checks the subjects in other requests, but cannot see into an archive, so it marks the request instead.
See `docs/design/identity.md#subjects-that-a-client-names`.
"""

from __future__ import annotations

from typing import Final

from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import TARGET_KEY

_INBOX_PREFIX: Final = "_INBOX"
_FORBIDDEN: Final = 403


def check_restored_consumer(request: Request, config: ConsumerConfig) -> None:
    """Raise ApiError if the sender of a restore may not create this consumer."""
    if not request.is_confined:
        return
    if TARGET_KEY in config.metadata:
        setting = "dead letters"
    elif config.deliver_subject and not config.deliver_subject.startswith(_INBOX_PREFIX):
        setting = "a deliver subject that is no inbox"
    else:
        return
    raise _build_refusal(f"a consumer with {setting}")


def check_restored_letters(request: Request) -> None:
    """Raise ApiError if the sender of a restore may not add dead letters, which can be for any stream."""
    if request.is_confined:
        raise _build_refusal("dead letters")


def _build_refusal(restored: str) -> ApiError:
    cause = f'restoring {restored} needs permission to publish to "$JS.API.STREAM.UPDATE.*"'
    return ApiError(ErrorCode.BAD_REQUEST, f"permissions violation: {cause}", code=_FORBIDDEN)
