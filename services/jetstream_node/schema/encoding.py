"""Converts structs to JSON values, following the annotations in `fields`."""

from __future__ import annotations

from types import NoneType
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.schema.fields import JsonObject, Verbatim, list_fields

_SCALARS: Final = frozenset({str, int, bool, NoneType})


def to_json(value: object) -> Any:
    """Convert a value to dicts, lists and scalars. Dicts must already hold only JSON values."""
    if isinstance(value, Struct):
        tag, body = value.__struct_config__.tag, _encode_fields(value)
        return body if tag is None else {tag: body}
    return [to_json(item) for item in value] if isinstance(value, list | tuple) else value


def _encode_fields(struct: Struct) -> object:
    encoded: JsonObject = dict(struct.given_keys) if isinstance(struct, Verbatim) else {}
    for name, key, _, omitted, is_inline in list_fields(type(struct)):
        value = getattr(struct, name)
        if is_inline:
            return to_json(value)
        if value != omitted or key in encoded:
            encoded[key] = value if type(value) in _SCALARS else to_json(value)
    return encoded
