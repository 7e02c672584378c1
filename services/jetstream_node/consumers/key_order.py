"""Validates the key by which a consumer is ordered. The stream worker reads the same metadata."""

from __future__ import annotations

import re
from typing import Final

from services.jetstream_node.consumers.dead_letters import invalid_setting
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.shared.wire.metadata_keys import ORDER_KEY
from services.shared.wire.quote import quote

TOKENS_MAX: Final = 16
TOKEN_POSITION_MAX: Final = 255
HEADER_CHARS_MAX: Final = 255

_TOKENS: Final = re.compile(rf"[1-9][0-9]{{0,2}}(?:,[1-9][0-9]{{0,2}}){{0,{TOKENS_MAX - 1}}}")
_HEADER: Final = re.compile(rf"[!-9;-~]{{1,{HEADER_CHARS_MAX}}}")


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
    if key is not None and _list_filters(old) != _list_filters(new):
        raise invalid_setting(f"the filters of a consumer with {ORDER_KEY} cannot be changed; create another consumer")


def _list_filters(config: ConsumerConfig) -> list[str]:
    return [config.filter_subject] if config.filter_subject else list(config.filter_subjects)
