"""Decodes API request bodies with the behaviour and error messages of Go's `encoding/json`.

The result holds only fields of the schema, with the correct types. Missing and null fields are omitted.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import msgspec

from services.jetstream_node.schema.errors import invalid_json
from services.shared.wire.quote import quote


class Struct(msgspec.Struct, frozen=True):
    """Schema of a JSON object. `go_type` is the type name used in error messages."""

    go_type: str
    field_types: Mapping[str, Schema]


class ListOf(msgspec.Struct, frozen=True):
    """Schema of a JSON array. `go_type` is the type name used in error messages."""

    go_type: str
    element: Schema


class Choice(msgspec.Struct, frozen=True):
    """Schema of a string enum. `error` overrides the message for an unknown value."""

    values: tuple[str, ...]
    error: str = ""
    ignore_case: bool = False


Schema: TypeAlias = str | Struct | ListOf | Choice

STRINGS: Final = ListOf("[]string", "string")
_INTEGERS: Final = {
    "int": (-(1 << 63), (1 << 63) - 1),
    "int64": (-(1 << 63), (1 << 63) - 1),
    "int32": (-(1 << 31), (1 << 31) - 1),
    "uint64": (0, (1 << 64) - 1),
    "time.Duration": (-(1 << 63), (1 << 63) - 1),
}
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[Tt]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:\d\d)")
_SYNTAX_CONTEXTS: Final = (
    ("Expecting property name", "looking for beginning of object key string"),
    ("Illegal trailing comma before end of object", "looking for beginning of object key string"),
    ("Expecting ':'", "after object key"),
    ("Expecting ','", "after object key:value pair"),
    ("Extra data", "after top-level value"),
)
"""Maps Python's JSON syntax errors to Go's wording."""


class _Number(str):
    """The source text of a number with a fraction or exponent."""

    __slots__ = ()


def is_empty(body: bytes) -> bool:
    """Return whether the body is empty or an empty JSON object."""
    if not body:
        return True
    try:
        return bool(json.loads(body) == {})
    except ValueError:
        return False


def decode_optional(body: bytes, schema: Struct, *, strict: bool) -> dict[str, Any]:
    """Decode an optional body. Anything that does not start with `{` or `[` counts as empty."""
    return decode(body, schema, strict=strict) if body.lstrip()[:1] in (b"{", b"[") else {}


def decode(body: bytes, schema: Struct, *, strict: bool) -> dict[str, Any]:
    """Decode a body. Raise ApiError with Go's error message if it is invalid."""
    try:
        value = json.loads(body, parse_float=_Number)
    except (ValueError, RecursionError) as error:
        raise invalid_json(_format_syntax_error(body, error)) from None
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise invalid_json(f"json: cannot unmarshal {_json_type(value)} into Go value of type server.{schema.go_type}")
    return _decode_struct(value, schema, schema.go_type, strict=strict)


def _decode_struct(value: dict[str, Any], schema: Struct, path: str, *, strict: bool) -> dict[str, Any]:
    decoded: dict[str, Any] = {}
    for name, field_value in value.items():
        field_name = name if name in schema.field_types else _match_ignoring_case(name, schema.field_types)
        if not field_name:
            if strict:
                raise invalid_json(f"json: unknown field {quote(name)}")
        elif field_value is not None:
            decoded[field_name] = _decode_value(
                field_value, schema.field_types[field_name], f"{path}.{field_name}", strict=strict
            )
    return decoded


def _match_ignoring_case(name: str, field_types: Mapping[str, Schema]) -> str:
    return next((field_name for field_name in field_types if field_name.casefold() == name.casefold()), "")


def _decode_value(value: Any, schema: Schema, path: str, *, strict: bool) -> Any:
    match schema:
        case Choice():
            return _decode_choice(value, schema)
        case Struct():
            if not isinstance(value, dict):
                raise _type_error(value, path, f"server.{schema.go_type}")
            return _decode_struct(value, schema, path, strict=strict)
        case ListOf():
            if not isinstance(value, list):
                raise _type_error(value, path, schema.go_type)
            return [
                _decode_value(element, schema.element, path, strict=strict) for element in value if element is not None
            ]
        case "any":
            return value
        case "time.Time":
            return _decode_time(value)
        case "map[string]string":
            if not isinstance(value, dict):
                raise _type_error(value, path, schema)
            return {key: _decode_value(entry, "string", path, strict=strict) for key, entry in value.items()}
        case "string" | "bool":
            if not isinstance(value, str if schema == "string" else bool) or isinstance(value, _Number):
                raise _type_error(value, path, schema)
            return value
    minimum, maximum = _INTEGERS[schema]
    if not isinstance(value, int) or isinstance(value, bool) or not minimum <= value <= maximum:
        raise _type_error(value, path, schema)
    return value


def _decode_choice(value: Any, schema: Choice) -> str:
    text = value.lower() if schema.ignore_case and isinstance(value, str) else value
    if isinstance(text, str) and text in schema.values:
        return text
    raise invalid_json(schema.error or f"can not unmarshal {quote(json.dumps(value))}")


def _decode_time(value: Any) -> str:
    if isinstance(value, str) and _TIME.fullmatch(value):
        return value
    if not isinstance(value, str):
        raise invalid_json("Time.UnmarshalJSON: input is not a JSON string")
    layout = "2006-01-02T15:04:05Z07:00"
    raise invalid_json(f'parsing time {quote(value)} as "{layout}": cannot parse {quote(value)} as "2006"')


def _type_error(value: Any, path: str, expected: str) -> Exception:
    actual = _json_type(value)
    if actual == "number" and expected in _INTEGERS:
        actual = f"number {value}"
    return invalid_json(f"json: cannot unmarshal {actual} into Go struct field {path} of type {expected}")


def _json_type(value: Any) -> str:
    match value:
        case _Number():
            return "number"
        case str():
            return "string"
        case bool():
            return "bool"
        case int():
            return "number"
        case list():
            return "array"
        case _:
            return "object"


def _format_syntax_error(body: bytes, error: Exception) -> str:
    text = body.decode(errors="replace")
    offset = error.pos if isinstance(error, json.JSONDecodeError) else len(text)
    if offset >= len(text.rstrip()) or (text[offset] == '"' and text.count('"') % 2):
        return "unexpected EOF"
    message = error.msg if isinstance(error, json.JSONDecodeError) else ""
    if message.startswith("Illegal trailing comma"):  # Python points to the comma, Go to what follows it
        offset = next((index for index in range(offset + 1, len(text)) if not text[index].isspace()), offset)
    context = next(
        (go_text for python, go_text in _SYNTAX_CONTEXTS if message.startswith(python)),
        "looking for beginning of value",
    )
    character = {"'": "'\\''", '"': "'\"'"}.get(text[offset]) or f"'{quote(text[offset])[1:-1]}'"
    return f"invalid character {character} {context} at offset {offset + 1}"
