"""Reads the JSON of requests about streams like the decoder of Go, with its words for what is wrong.

Promise: what comes out has only members that the shape knows, of the right types; absent and null ones are left out.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import msgspec

from services.jetstream_node.refusals import invalid_json
from services.shared.wire.quote import quote


class Struct(msgspec.Struct, frozen=True):
    """An object with these members; `go` is what error texts call its type."""

    go: str
    members: Mapping[str, Shape]


class ListOf(msgspec.Struct, frozen=True):
    """A list; `go` as above."""

    go: str
    element: Shape


class Choice(msgspec.Struct, frozen=True):
    """One of some texts; `text` is what is said about others, `folded` that capitals do not matter."""

    values: tuple[str, ...]
    text: str = ""
    folded: bool = False


Shape: TypeAlias = str | Struct | ListOf | Choice

STRINGS: Final = ListOf("[]string", "string")
_INTEGERS: Final = {
    "int": (-(1 << 63), (1 << 63) - 1),
    "int64": (-(1 << 63), (1 << 63) - 1),
    "int32": (-(1 << 31), (1 << 31) - 1),
    "uint64": (0, (1 << 64) - 1),
    "time.Duration": (-(1 << 63), (1 << 63) - 1),
}
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[Tt]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:\d\d)")
_PLACES: Final = (
    ("Expecting property name", "looking for beginning of object key string"),
    ("Illegal trailing comma before end of object", "looking for beginning of object key string"),
    ("Expecting ':'", "after object key"),
    ("Expecting ','", "after object key:value pair"),
    ("Extra data", "after top-level value"),
)
"""What Python's and Go's decoders say about the place of a wrong character."""


class _Number(str):
    """A number with a fraction or an exponent, as it was written."""

    __slots__ = ()


def is_empty(body: bytes) -> bool:
    """Whether a body says nothing: no bytes, or an object without members."""
    if not body:
        return True
    try:
        return bool(json.loads(body) == {})
    except ValueError:
        return False


def read_optional(body: bytes, shape: Struct, *, strict: bool) -> dict[str, Any]:
    """The members of a body that may as well be absent, or any text."""
    return read(body, shape, strict=strict) if body.lstrip()[:1] in (b"{", b"[") else {}


def read(body: bytes, shape: Struct, *, strict: bool) -> dict[str, Any]:
    """The members of a body. Raises Refusal with the decoder's words."""
    try:
        value = json.loads(body, parse_float=_Number)
    except (ValueError, RecursionError) as error:
        raise invalid_json(_syntax_text(body, error)) from None
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise invalid_json(f"json: cannot unmarshal {_kind_of(value)} into Go value of type server.{shape.go}")
    return _members(value, shape, shape.go, strict=strict)


def _members(value: dict[str, Any], shape: Struct, path: str, *, strict: bool) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, member in value.items():
        known = name if name in shape.members else _folded(name, shape.members)
        if not known:
            if strict:
                raise invalid_json(f"json: unknown field {quote(name)}")
        elif member is not None:
            found[known] = _value(member, shape.members[known], f"{path}.{known}", strict=strict)
    return found


def _folded(name: str, members: Mapping[str, Shape]) -> str:
    return next((known for known in members if known.casefold() == name.casefold()), "")


def _value(value: Any, shape: Shape, path: str, *, strict: bool) -> Any:
    match shape:
        case Choice():
            return _choice(value, shape)
        case Struct():
            if not isinstance(value, dict):
                raise _wrong(value, path, f"server.{shape.go}")
            return _members(value, shape, path, strict=strict)
        case ListOf():
            if not isinstance(value, list):
                raise _wrong(value, path, shape.go)
            return [_value(element, shape.element, path, strict=strict) for element in value if element is not None]
        case "any":
            return value
        case "time.Time":
            return _time(value)
        case "map[string]string":
            if not isinstance(value, dict):
                raise _wrong(value, path, shape)
            return {key: _value(entry, "string", path, strict=strict) for key, entry in value.items()}
        case "string" | "bool":
            if not isinstance(value, str if shape == "string" else bool) or isinstance(value, _Number):
                raise _wrong(value, path, shape)
            return value
    least, most = _INTEGERS[shape]
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
        raise _wrong(value, path, shape)
    return value


def _choice(value: Any, shape: Choice) -> str:
    text = value.lower() if shape.folded and isinstance(value, str) else value
    if isinstance(text, str) and text in shape.values:
        return text
    raise invalid_json(shape.text or f"can not unmarshal {quote(json.dumps(value))}")


def _time(value: Any) -> str:
    if isinstance(value, str) and _TIME.fullmatch(value):
        return value
    if not isinstance(value, str):
        raise invalid_json("Time.UnmarshalJSON: input is not a JSON string")
    layout = "2006-01-02T15:04:05Z07:00"
    raise invalid_json(f'parsing time {quote(value)} as "{layout}": cannot parse {quote(value)} as "2006"')


def _wrong(value: Any, path: str, wanted: str) -> Exception:
    seen = _kind_of(value)
    if seen == "number" and wanted in _INTEGERS:
        seen = f"number {value}"
    return invalid_json(f"json: cannot unmarshal {seen} into Go struct field {path} of type {wanted}")


def _kind_of(value: Any) -> str:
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


def _syntax_text(body: bytes, error: Exception) -> str:
    text = body.decode(errors="replace")
    at = error.pos if isinstance(error, json.JSONDecodeError) else len(text)
    if at >= len(text.rstrip()) or (text[at] == '"' and text.count('"') % 2):
        return "unexpected EOF"
    message = error.msg if isinstance(error, json.JSONDecodeError) else ""
    if message.startswith("Illegal trailing comma"):  # Python points to the comma, Go to what follows it
        at = next((place for place in range(at + 1, len(text)) if not text[place].isspace()), at)
    where = next((go for python, go in _PLACES if message.startswith(python)), "looking for beginning of value")
    character = {"'": "'\\''", '"': "'\"'"}.get(text[at]) or f"'{quote(text[at])[1:-1]}'"
    return f"invalid character {character} {where} at offset {at + 1}"
