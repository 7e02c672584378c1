"""Validates the dead letter settings in a consumer's metadata. The stream worker reads the same keys."""

from __future__ import annotations

from services.jetstream_node.schema.config import NAME_CHARS_MAX
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import StreamConfig
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.jetstream_values import is_valid_name
from services.shared.wire.metadata_keys import CAUSES, CAUSES_KEY, TARGET_KEY
from services.shared.wire.quote import quote


def invalid_setting(text: str) -> ApiError:
    """Return the error for invalid `natsfleet.*` metadata."""
    return ApiError(ErrorCode.CONSUMER_CREATE_FAILED, f"invalid consumer metadata: {text}")


def parse_target(config: ConsumerConfig, *, origin: str) -> str | None:
    """Return the name of the dead letter stream, if any. Raise ApiError if the settings are invalid."""
    target, causes = config.metadata.get(TARGET_KEY), config.metadata.get(CAUSES_KEY)
    if target is None:
        if causes is not None:
            raise invalid_setting(f"{CAUSES_KEY} requires {TARGET_KEY}")
        return None
    if not 0 < len(target) <= NAME_CHARS_MAX or not is_valid_name(target):
        raise invalid_setting(f"{TARGET_KEY} must be a stream name, not {quote(target)}")
    if target == origin:
        raise invalid_setting(f"{TARGET_KEY} must not be the consumer's own stream")
    if config.ack_policy != "explicit":
        raise invalid_setting("dead letters require the explicit ack policy")
    for cause in () if causes is None else (text.strip(" ") for text in causes.split(",")):
        if cause not in CAUSES:
            raise invalid_setting(f"{CAUSES_KEY} accepts {' and '.join(CAUSES)}, not {quote(cause)}")
        if cause == "max_deliver" and config.max_deliver <= 0:
            raise invalid_setting(f"{CAUSES_KEY} names max_deliver, but the consumer has no such limit")
    return target


def check_target(name: str, target: StreamConfig | None) -> None:
    """Raise ApiError if the stream is missing or can never store a dead letter."""
    label = f"dead letter stream {quote(name)}"
    if target is None:
        raise invalid_setting(f"{label} does not exist")
    if target.sealed:
        raise invalid_setting(f"{label} is sealed")
    if target.mirror:
        raise invalid_setting(f"{label} is a mirror")
    if target.allow_msg_counter:
        raise invalid_setting(f"{label} stores counters")
