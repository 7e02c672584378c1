"""Describes the JSON that msgspec decodes to the same value as `decoding` does, at a tenth of the cost.

Nulls, aliases, keys in another case, `Verbatim` structs and all invalid input are left to `decoding`.
"""

from __future__ import annotations

from functools import cache
from types import GenericAlias, NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Meta, Struct

from services.jetstream_node.schema.fields import (
    INTEGER_RANGES,
    PLAIN_TIME_PATTERN,
    Choice,
    GoType,
    Verbatim,
    list_fields,
)

_INT64_MAX: Final = (1 << 63) - 1
"""The largest bound that msgspec can check."""


class _Nothing:
    """A type that no JSON value converts to."""


@cache
def plain_type(annotation: Any, *, is_request: bool) -> Any:
    """Return a type that accepts only the JSON that msgspec may decode as `annotation`.

    In a request, unknown fields, integer ranges and timestamps are checked too.
    """
    kind, *markers = get_args(annotation) if get_origin(annotation) is Annotated else (annotation,)
    origin, args = get_origin(kind), [arg for arg in get_args(kind) if arg is not NoneType]
    if origin in (Union, UnionType):
        return plain_type(args[0], is_request=is_request) if len(args) == 1 else _Nothing
    if origin is Literal:
        aliases = {alias for marker in markers if isinstance(marker, Choice) for alias in marker.aliases}
        return kind if aliases.isdisjoint(args) else _Nothing
    if origin is dict and args[1] is Any and not is_request:
        return kind
    if origin in (list, tuple, dict):
        element = plain_type(args[1] if origin is dict else args[0], is_request=is_request)
        return GenericAlias(origin, (str, element)) if origin is dict else GenericAlias(list, element)
    if kind in (str, int, bool):
        go_type = next((marker.name for marker in markers if isinstance(marker, GoType)), "int")
        return _constrain(kind, go_type) if is_request else kind
    return _plain_struct(kind, is_request=is_request) if _is_plain_struct(kind) else _Nothing


def _constrain(kind: type, go_type: str) -> Any:
    if kind is int:
        minimum, maximum = INTEGER_RANGES[go_type]
        return Annotated[int, Meta(ge=minimum, le=min(maximum, _INT64_MAX))]
    return Annotated[str, Meta(pattern=rf"\A{PLAIN_TIME_PATTERN}\Z")] if go_type == "time.Time" else kind


def _is_plain_struct(kind: Any) -> bool:
    if not isinstance(kind, type) or not issubclass(kind, Struct) or issubclass(kind, Verbatim):
        return False
    return not any(field.is_inline for field in list_fields(kind))


def _plain_struct(kind: Any, *, is_request: bool) -> Any:
    fields = list_fields(kind)
    return msgspec.defstruct(
        kind.__name__,
        [(field.name, plain_type(field.annotation, is_request=is_request), None) for field in fields],
        rename={field.name: field.key for field in fields},
        forbid_unknown_fields=is_request,
    )
