"""Split, join and indent JSON without decoding its values, since replies can be megabytes long."""

from __future__ import annotations

import json
from collections.abc import Mapping

import msgspec

from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, decode_json


def split_object(text: bytes) -> dict[str, bytes]:
    """Return an object's fields as raw JSON. Raises ValueError if the input is not a JSON object."""
    fields = decode_json(text, dict[str, msgspec.Raw], bytes_max=BULK_BYTES_MAX)
    return {name: bytes(value) for name, value in fields.items()}


def join_object(raw_fields: Mapping[str, bytes]) -> bytes:
    """Build a JSON object from raw field values."""
    return b"{" + b",".join(json.dumps(name).encode() + b":" + text for name, text in raw_fields.items()) + b"}"


def indent_json(text: bytes, *, indent: int = 2) -> bytes:
    """Pretty-print JSON with one field per line and no trailing newline. Empty objects and arrays stay on one line."""
    return msgspec.json.format(text, indent=indent)
