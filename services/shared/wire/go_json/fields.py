"""Annotations that define the JSON form of a struct, for `decoding` and `encoding`.

msgspec's own codec cannot produce Go's error messages, exempt one field from `omit_defaults` or keep the order of keys.
A struct with a `tag` has the form `{tag: fields}`.
"""

from __future__ import annotations

from functools import cache
from typing import Annotated, Any, Final, NamedTuple, TypeAlias, TypeVar

import msgspec
from msgspec import Struct

T = TypeVar("T")

INTEGER_RANGES: Final = {
    "int": (-(1 << 63), (1 << 63) - 1),
    "int64": (-(1 << 63), (1 << 63) - 1),
    "int32": (-(1 << 31), (1 << 31) - 1),
    "uint64": (0, (1 << 64) - 1),
    "server.ConnState": (-(1 << 63), (1 << 63) - 1),
    "time.Duration": (-(1 << 63), (1 << 63) - 1),
}
"""The minimum and maximum of each Go integer type."""


class GoType(Struct, frozen=True):
    """The Go type that error messages name. For an integer, it also sets the range."""

    name: str


class Choice(Struct, frozen=True, eq=False):
    """Decoding rules of a `Literal`. `error` overrides the message for an unknown value."""

    error: str = ""
    ignore_case: bool = False
    aliases: dict[str, str] = {}


Always: TypeAlias = Annotated[T, "always"]
"""A field that is encoded despite `omit_defaults`."""
OmitDefault: TypeAlias = Annotated[T, "omit"]
"""A field that is left out at its default, in a struct without `omit_defaults`."""
Inline: TypeAlias = Annotated[T, "inline"]
"""The only field of a tagged struct, encoded directly under the tag."""
Int32: TypeAlias = Annotated[int, GoType("int32")]
Int64: TypeAlias = Annotated[int, GoType("int64")]
Uint64: TypeAlias = Annotated[int, GoType("uint64")]
Duration: TypeAlias = Annotated[int, GoType("time.Duration")]
"""Nanoseconds."""
Time: TypeAlias = Annotated[str, GoType("time.Time")]
"""An RFC 3339 timestamp, or an empty string if unset."""
JsonObject: TypeAlias = dict[str, Any]
"""JSON that is passed through without being interpreted."""


class Verbatim(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A struct that is encoded with the keys it was decoded from, in their order. Equality ignores the order."""

    given_keys: dict[str, None] = {}


class Field(NamedTuple):
    """A struct field and its JSON `key`. It is left out of the encoding if it equals `omitted`."""

    name: str
    key: str
    annotation: Any
    omitted: object
    is_inline: bool


@cache
def list_fields(kind: Any) -> tuple[Field, ...]:
    """Return the JSON fields of a struct type in declaration order."""
    fields = []
    for info in msgspec.structs.fields(kind):
        if info.name in Verbatim.__struct_fields__:
            continue
        markers = getattr(info.type, "__metadata__", ())
        omitted: object = msgspec.NODEFAULT
        if "omit" in markers or (kind.__struct_config__.omit_defaults and "always" not in markers):
            omitted = info.default if info.default_factory is msgspec.NODEFAULT else info.default_factory()
        fields.append(Field(info.name, info.encode_name, info.type, omitted, "inline" in markers))
    return tuple(fields)
