"""Keeps line breaks and zero bytes out of configurations, whose names and subjects go into headers and protocol lines."""

from __future__ import annotations

from typing import Final

import msgspec

from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.schema.errors import invalid_stream
from natsfleet.shared.wire.lines import is_line_text

_FREE_TEXT: Final = frozenset(("description", "metadata"))
"""These fields appear only in JSON. Every other field is checked, including one that is added later."""


def check_text_fields(config: StreamConfig | ConsumerConfig) -> None:
    """Raise ApiError if a field has a line break or a zero byte."""
    for name, value in msgspec.to_builtins(config).items():
        if name not in _FREE_TEXT and not _has_only_line_text(value):
            raise invalid_stream(f"{name} can not contain a line break or a zero byte")


def _has_only_line_text(value: object) -> bool:
    if isinstance(value, str):
        return is_line_text(value)
    if isinstance(value, dict):
        return all(map(_has_only_line_text, value.values()))
    if isinstance(value, list | tuple):
        return all(map(_has_only_line_text, value))
    return True
