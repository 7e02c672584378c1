"""Validates a consumer's metadata for dead letters and for order by key. The stream worker reads the same keys."""

from __future__ import annotations

import re
from typing import Final

from natsfleet.jetstream_node.consumers.filters import get_filters
from natsfleet.jetstream_node.schema.config import NAME_CHARS_MAX, ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import CAUSES, CAUSES_KEY, ORDER_KEY, TARGET_KEY, is_valid_name
from natsfleet.shared.wire.quote import quote

TOKENS_MAX: Final = 16
TOKEN_POSITION_MAX: Final = 255
HEADER_CHARS_MAX: Final = 255

_TOKENS: Final = re.compile(rf"[1-9][0-9]{{0,2}}(?:,[1-9][0-9]{{0,2}}){{0,{TOKENS_MAX - 1}}}")
_HEADER: Final = re.compile(rf"[!-9;-~]{{1,{HEADER_CHARS_MAX}}}")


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


def check_order_key(config: ConsumerConfig) -> None:
    """Raise ApiError if the consumer has a key that is invalid or cannot take effect."""
    if (key := config.metadata.get(ORDER_KEY)) is None:
        return
    source, _, detail = key.partition(":")
    if source == "tokens":
        if not _TOKENS.fullmatch(detail) or max(map(int, detail.split(","))) > TOKEN_POSITION_MAX:
            raise invalid_setting(
                f"{ORDER_KEY} takes up to {TOKENS_MAX} token positions from 1 to {TOKEN_POSITION_MAX}, "
                f"as in tokens:2,3, not {quote(key)}"
            )
    elif source == "header":
        if not _HEADER.fullmatch(detail):
            raise invalid_setting(
                f"{ORDER_KEY} takes a header name of up to {HEADER_CHARS_MAX} ASCII characters without spaces or colons, "
                f"as in header:Order-Id, not {quote(key)}"
            )
    elif key != "subject":
        raise invalid_setting(f"{ORDER_KEY} must be subject, tokens:POSITIONS or header:NAME, not {quote(key)}")
    if config.ack_policy != "explicit":
        raise invalid_setting("order by key requires the explicit ack policy")


def check_order_update(old: ConsumerConfig, new: ConsumerConfig) -> None:
    """Raise ApiError if an update changes the key or the filters of an ordered consumer, on which its position depends."""
    key = old.metadata.get(ORDER_KEY)
    if new.metadata.get(ORDER_KEY) != key:
        raise invalid_setting(f"{ORDER_KEY} cannot be added, changed or removed; create another consumer")
    if key is not None and get_filters(old) != get_filters(new):
        raise invalid_setting(f"the filters of a consumer with {ORDER_KEY} cannot be changed; create another consumer")
