"""Keeps credentials out of the `repr` of a struct, and so out of logs and tracebacks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any


def repr_without(*secret_fields: str) -> Callable[[Any], str]:
    """Return a `__repr__` for a `msgspec.Struct` that omits the named fields.

    The method raises `AttributeError` for an unknown name, so that renaming a field cannot expose its value.
    """

    def __repr__(self: Any) -> str:
        if unknown := set(secret_fields).difference(self.__struct_fields__):
            raise AttributeError(f"{type(self).__qualname__} has no field {min(unknown)!r} to redact")
        visible = [f"{name}={getattr(self, name)!r}" for name in self.__struct_fields__ if name not in secret_fields]
        return f"{type(self).__qualname__}({', '.join(visible)})"

    return __repr__
