"""Applies parsed fields to nested frozen records."""

from __future__ import annotations

from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace

Record = TypeVar("Record", bound=Struct)

Fields = dict[str, object]


def apply_fields(record: Record, fields: Fields) -> Record:
    """Return a copy of `record` with `fields` set.

    A dotted name such as `log.debug` sets a field of a nested record.
    """
    if "." not in "".join(fields):
        return replace(record, **fields)
    flat: dict[str, Any] = {}
    nested: dict[str, Fields] = {}
    for name, value in fields.items():
        outer, dot, inner = name.partition(".")
        if dot:
            nested.setdefault(outer, {})[inner] = value
        else:
            flat[name] = value
    for outer, inner_fields in nested.items():
        flat[outer] = apply_fields(flat.get(outer, getattr(record, outer)), inner_fields)
    return replace(record, **flat)
