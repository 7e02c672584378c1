"""Compact JSON in nats-server's format.

Strings are HTML-escaped and keys keep their order. Pass floats through `json_number`. A `msgspec.Raw` stands
for the value that it encodes.
"""

from __future__ import annotations

import json
from typing import Final

_compact: Final = json.JSONEncoder(
    ensure_ascii=False, separators=(",", ":"), allow_nan=False, default=lambda raw: json.loads(bytes(memoryview(raw)))
).encode
_ESCAPES: Final = tuple(
    (character.encode(), f"\\u{ord(character):04x}".encode()) for character in ("<", ">", "&", "\u2028", "\u2029")
)


def encode_json(value: object) -> bytes:
    return _escape_html(_compact(value).encode(errors="replace"))


def encode_large_json(value: object) -> bytes:
    """Like `encode_json`, but ten times faster for thousands of entries. The first call takes 30 ms."""
    import msgspec

    try:
        return _escape_html(msgspec.json.encode(value))
    except UnicodeEncodeError:
        return encode_json(value)  # Client names may be invalid UTF-8.


def json_number(value: float) -> int | float:
    """Convert a whole float to an int, so that 2.0 is encoded as 2."""
    return int(value) if value.is_integer() else value


def _escape_html(text: bytes) -> bytes:
    # These characters occur in JSON only inside strings.
    for character, escape in _ESCAPES:
        if character[0] in text and character in text:  # A single-byte search is faster on long input.
            text = text.replace(character, escape)
    return text
