"""Decodes JSON into structs with the behaviour and error messages of Go's `encoding/json`.

Decoders are derived from the annotations (see `fields`). Missing and null fields get their defaults. Error messages
name a struct by its `go_type` class attribute, or else by its class name.
"""

from __future__ import annotations

import json
import re
import sys
from calendar import monthrange
from collections.abc import Callable, Hashable
from enum import Enum, auto
from functools import cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeAlias, TypeVar, Union, cast, get_args, get_origin

from msgspec import Struct

from natsfleet.shared.wire.go_json.fields import INTEGER_RANGES, Choice, GoType, JsonObject, Verbatim, list_fields
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import (
    parse_json,
)

T = TypeVar("T")

_Decoder: TypeAlias = Callable[[Any, str], Any]
"""Takes a JSON value and its path for error messages. Raises ValueError."""

_TIME: Final = re.compile(
    r"(\d{4})-(\d\d)-(\d\d)[Tt](\d\d):(\d\d):(\d\d)(?:\.\d+)?(?:[Zz]|[+-](\d\d):(\d\d))", re.ASCII
)


class _Mode(Enum):
    STRICT = auto()
    """A client's request. Unknown fields are errors."""
    LENIENT = auto()
    """A client's request. Unknown fields are ignored."""
    INTERNAL = auto()
    """Written by a server. Keys are case-sensitive, and integer ranges and timestamps are not checked."""


class _Number(str):
    """The source text of a number with a fraction or exponent."""

    __slots__ = ()


def decode_request(body: bytes, kind: type[T], *, strict: bool = False) -> T:
    """Decode a client's request. Raise ValueError with Go's message: an InvalidJsonError if the syntax is wrong."""
    value = parse_json(body, parse_float=_Number)
    if value is None:
        return kind()
    if not isinstance(value, dict):
        raise ValueError(f"json: cannot unmarshal {_json_type(value)} into Go value of type {_go_type(kind)}")
    decoded: T = _decode(value, kind, _Mode.STRICT if strict else _Mode.LENIENT)
    return decoded


def from_json(value: object, kind: type[T]) -> T:
    """Convert parsed JSON from the store, the engine or another node. Raise ValueError if it does not fit.

    Unknown fields are ignored unless the struct sets `forbid_unknown_fields`.
    """
    decoded: T = _build_internal_decoder(cast("Hashable", kind))(value)
    return decoded


@cache
def _build_internal_decoder(kind: Any) -> Callable[[object], Any]:
    decoder, path = _build_decoder(kind, _Mode.INTERNAL), _name(kind)
    return lambda value: decoder(value, path)


def variant_from_json(value: object, variants: object) -> Any:
    """Like `from_json`, for a union of tagged structs."""
    return _decode(value, variants, _Mode.INTERNAL)


def _decode(value: object, kind: Any, mode: _Mode) -> Any:
    return _build_decoder(kind, mode)(value, _name(kind))


@cache
def _build_decoder(annotation: Any, mode: _Mode) -> _Decoder:
    kind, *markers = get_args(annotation) if get_origin(annotation) is Annotated else (annotation,)
    origin, go_type = get_origin(kind), _go_type(annotation)
    args = [arg for arg in get_args(kind) if arg is not NoneType]
    if kind is object or kind is Any:
        return lambda value, path: value
    if origin in (Union, UnionType):
        return _build_decoder(args[0], mode) if len(args) == 1 else _build_variant_decoder(args, mode)
    if origin is Literal:
        return partial(_decode_choice, args, next((item for item in markers if isinstance(item, Choice)), Choice()))
    if origin in (list, tuple):  # the elements of a tuple must have one type
        return partial(_decode_array, origin, _build_decoder(args[0], mode), _zero_value(args[0], mode), go_type)
    if mode is _Mode.INTERNAL and kind == dict[str, str]:
        return _decode_stored_metadata
    if origin is dict:
        return partial(_decode_map, _build_decoder(args[1], mode), _zero_value(args[1], mode), go_type)
    if issubclass(kind, Struct):
        return _build_struct_decoder(kind, mode)
    if mode is not _Mode.INTERNAL and go_type == "time.Time":
        return _decode_time
    if mode is not _Mode.INTERNAL and kind is int:
        return partial(_decode_integer, go_type)
    return partial(_decode_scalar, kind, go_type)


def _build_variant_decoder(kinds: list[Any], mode: _Mode) -> _Decoder:
    by_tag = {kind.__struct_config__.tag: kind for kind in kinds}

    def decode_variant(value: Any, path: str) -> Any:
        for tag in value if isinstance(value, dict) else ():
            if tag in by_tag:
                return _decode(value[tag], by_tag[tag], mode)
        raise ValueError(f"expected one of the keys {', '.join(by_tag)}")

    return decode_variant


def _build_struct_decoder(kind: Any, mode: _Mode) -> _Decoder:
    fields = list_fields(kind)
    if fields and fields[0].is_inline:
        return lambda value, path: kind(_decode(value, fields[0].annotation, mode))
    by_key = {field.key: (field, _build_decoder(field.annotation, mode)) for field in fields}
    is_internal = mode is _Mode.INTERNAL
    by_folded_key = {} if is_internal else {key.casefold(): entry for key, entry in by_key.items()}
    is_strict = kind.__struct_config__.forbid_unknown_fields if is_internal else mode is _Mode.STRICT

    def decode_struct(value: Any, path: str) -> Any:
        if not isinstance(value, dict):
            raise _type_error(value, path, _go_type(kind))
        values = {}
        for key, item in value.items():
            entry = by_key.get(key) or by_folded_key.get(key.casefold())
            if entry is None and is_strict:
                raise ValueError(f"json: unknown field {quote(key)}")
            if entry is not None and item is not None:
                field, decoder = entry
                values[field.name] = decoder(item, f"{path}.{field.key}")
        if issubclass(kind, Verbatim):
            values["given_keys"] = dict.fromkeys(values)
        try:
            return kind(**values)
        except TypeError as error:  # a required field is missing
            raise ValueError(f"{path}: {error}") from None

    return decode_struct


def _name(kind: Any) -> str:
    return getattr(kind, "go_type", "") or getattr(kind, "__name__", "")


def _go_type(kind: Any) -> str:
    origin, args = get_origin(kind), get_args(kind)
    if origin is Annotated:
        return next((item.name for item in args if isinstance(item, GoType)), _go_type(args[0]))
    if origin in (list, tuple):
        return f"[]{_go_type(args[0])}"
    if origin is dict:
        return f"map[string]{_go_type(args[1])}"
    return {str: "string", int: "int", bool: "bool"}.get(kind) or f"server.{_name(kind)}"


def _zero_value(annotation: Any, mode: _Mode) -> object:
    """Return the JSON value that replaces a null element of an array or map in a client's request."""
    kind = get_args(annotation)[0] if get_origin(annotation) is Annotated else annotation
    if mode is _Mode.INTERNAL or not isinstance(kind, type):
        return None
    return {} if issubclass(kind, Struct) else {str: "", int: 0}.get(kind)


def _decode_array(kind: type, element: _Decoder, zero: object, go_type: str, value: Any, path: str) -> Any:
    if not isinstance(value, list):
        raise _type_error(value, path, go_type)
    items = (zero if item is None else item for item in value)
    return kind(element(item, path) for item in items if item is not None)


def _decode_map(element: _Decoder, zero: object, go_type: str, value: Any, path: str) -> JsonObject:
    if not isinstance(value, dict):
        raise _type_error(value, path, go_type)
    return {key: element(zero if item is None else item, path) for key, item in value.items()}


def _decode_stored_metadata(value: object, path: str) -> dict[str, str]:
    """Convert any JSON value to a map of strings. Format 1 stores hold the unchecked metadata of restored consumers."""
    if not value:
        return {}
    entries = value if isinstance(value, dict) else {"": value}
    texts = ((key, (item or "") if isinstance(item, str | None) else json.dumps(item)) for key, item in entries.items())
    # Thousands of streams and consumers have the same entries of the server.
    return {sys.intern(key): sys.intern(text) if key.startswith("_nats.") else text for key, text in texts}


def _decode_scalar(kind: type, go_type: str, value: Any, path: str) -> Any:
    if type(value) is not kind:
        raise _type_error(value, path, go_type)
    return value


def _decode_integer(go_type: str, value: Any, path: str) -> int:
    minimum, maximum = INTEGER_RANGES[go_type]
    if type(value) is not int or not minimum <= value <= maximum:
        raise _type_error(value, path, go_type)
    return value


def _decode_choice(values: list[str], rules: Choice, value: Any, path: str) -> str:
    if isinstance(value, str):
        text = value.lower() if rules.ignore_case else value
        if text in values or text in rules.aliases:
            return sys.intern(rules.aliases.get(text, text))
    raise ValueError(rules.error or f"can not unmarshal {quote(json.dumps(value))}")


def _decode_time(value: Any, path: str) -> str:
    """Check a timestamp. It is sent back in responses, and a client that cannot parse it loses the whole response."""
    if not isinstance(value, str):
        raise ValueError("Time.UnmarshalJSON: input is not a JSON string")
    if (parts := _TIME.fullmatch(value)) is None:
        layout = "2006-01-02T15:04:05Z07:00"
        raise ValueError(f'parsing time {quote(value)} as "{layout}": cannot parse {quote(value)} as "2006"')
    year, month, day, hour, minute, second, offset_hour, offset_minute = map(int, parts.groups("0"))
    in_range = {
        "month": 1 <= month <= 12,
        "hour": hour < 24,
        "minute": minute < 60,
        "second": second < 60,
        "time zone offset hour": offset_hour < 24,
        "time zone offset minute": offset_minute < 60,
        "day": 1 <= month <= 12 and 1 <= day <= monthrange(year, month)[1],
    }
    if part := next((name for name, is_valid in in_range.items() if not is_valid), ""):
        raise ValueError(f"parsing time {quote(value)}: {part} out of range")
    return value.upper()


def _type_error(value: Any, path: str, expected: str) -> Exception:
    actual = _json_type(value)
    if actual == "number" and expected in INTEGER_RANGES:
        actual = f"number {value}"
    return ValueError(f"json: cannot unmarshal {actual} into Go struct field {path} of type {expected}")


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
