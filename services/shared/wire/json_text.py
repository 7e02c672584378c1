"""Compact JSON in nats-server's format.

Strings are HTML-escaped and keys keep their order. Pass floats through `json_number`. A `msgspec.Raw` stands
for the value that it encodes.
"""

from __future__ import annotations

import json
from typing import Final

import msgspec

_ESCAPES: Final = tuple(
    (character.encode(), f"\\u{ord(character):04x}".encode()) for character in ("<", ">", "&", "\u2028", "\u2029")
)


def encode_json(value: object) -> bytes:
    """Encode structs, containers and scalars."""
    try:
        return _escape_html(msgspec.json.encode(value))
    except UnicodeEncodeError:  # A client's name or a file name may be invalid UTF-8.
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=_to_plain)
        return _escape_html(text.encode(errors="replace"))


def merge_objects(*objects: bytes) -> bytes:
    """Return one encoded JSON object with the fields of all of these, which have no white space around their braces."""
    return b"{%b}" % b",".join([each[1:-1] for each in objects if each != b"{}"])


def _to_plain(value: object) -> object:
    if isinstance(value, msgspec.Raw):
        return json.loads(bytes(memoryview(value)))
    return msgspec.to_builtins(value, builtin_types=[msgspec.Raw])


def json_number(value: float) -> int | float:
    """Convert a whole float to an int, so that 2.0 is encoded as 2."""
    return int(value) if value.is_integer() else value


def _escape_html(text: bytes) -> bytes:
    # These characters occur in JSON only inside strings.
    for character, escape in _ESCAPES:
        if character[0] in text and character in text:  # A single-byte search is faster on long input.
            text = text.replace(character, escape)
    return text
