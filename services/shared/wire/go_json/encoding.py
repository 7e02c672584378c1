"""Converts structs to JSON values, following the annotations in `fields`."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, Literal, get_args, get_origin

from msgspec import Struct
from msgspec.structs import astuple

from natsfleet.shared.wire.go_json.fields import JsonObject, Verbatim, list_fields
from natsfleet.shared.wire.json_text import encode_json


def to_json(value: object) -> Any:
    """Convert a value to dicts, lists and scalars. Dicts must already hold only JSON values."""
    if isinstance(value, Struct):
        kind: Any = type(value)
        return _build_encoder(kind)(value)
    return [to_json(item) for item in value] if isinstance(value, (list, tuple)) else value


@cache
def _build_encoder(kind: Any) -> Callable[[Any], object]:
    tag, encode = kind.__struct_config__.tag, _build_fields_encoder(kind)
    return encode if tag is None else lambda struct: {tag: encode(struct)}


def _build_fields_encoder(kind: Any) -> Callable[[Any], object]:
    fields = list_fields(kind)
    if issubclass(kind, Verbatim):
        return _encode_verbatim
    if fields and fields[0].is_inline:
        return lambda struct: to_json(getattr(struct, fields[0].name))
    keys, defaults = [field.key for field in fields], [field.omitted for field in fields]
    nested_keys = [field.key for field in fields if not _is_json(field.annotation)]

    def encode_fields(struct: Struct) -> JsonObject:
        values = zip(keys, astuple(struct), defaults, strict=True)
        encoded = {key: value for key, value, omitted in values if value is not omitted and value != omitted}
        for key in nested_keys:
            if key in encoded:
                encoded[key] = to_json(encoded[key])
        return encoded

    return encode_fields


def _is_json(annotation: Any) -> bool:
    """Return whether values of this type need no conversion."""
    kind = get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation
    return kind in (str, int, bool) or get_origin(kind) in (Literal, dict)


def _encode_verbatim(struct: Verbatim) -> JsonObject:
    encoded: JsonObject = dict(struct.given_keys)
    for field in list_fields(type(struct)):
        value = getattr(struct, field.name)
        if value != field.omitted or field.key in encoded:
            encoded[field.key] = to_json(value)
    return encoded


def encode_struct(value: Struct) -> bytes:
    """Encode a struct that uses the annotations in `fields`. `encode_json` alone is enough for any other."""
    return encode_json(to_json(value))
