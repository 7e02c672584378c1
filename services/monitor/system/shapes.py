"""Checks that a reply has the fields that the monitor reads. Any server or system account user can send one.

A shape is a predicate on decoded JSON. Fields that it does not name may have any value, so that the replies of
nats-server and of other releases pass.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

Shape: TypeAlias = Callable[[object], bool]

_NUMBER_MAX: Final = 1 << 64


def anything(value: object) -> bool:
    return True


def text(value: object) -> bool:
    return isinstance(value, str)


def flag(value: object) -> bool:
    return isinstance(value, bool)


def number(value: object) -> bool:
    """Accept a number that is small enough for its sums to convert to a float."""
    return isinstance(value, int | float) and abs(value) <= _NUMBER_MAX


def bounded(value: object) -> bool:
    """Accept any value in which every number is a `number`."""
    if isinstance(value, dict | list):
        return all(map(bounded, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, int | float) or number(value)


def parsed_by(parse: Callable[[str], object]) -> Shape:
    """Accept a string for which `parse` raises no ValueError and returns nothing out of bounds."""

    def check(value: object) -> bool:
        try:
            return isinstance(value, str) and bounded(parse(value))
        except ValueError:
            return False

    return check


def instance_of(kind: object) -> Shape:
    """Accept what msgspec can convert to `kind`."""

    def check(value: object) -> bool:
        try:
            msgspec.convert(value, kind)
        except msgspec.ValidationError:
            return False
        return bounded(value)

    return check


def record(required: dict[str, Shape], **optional: Shape) -> Shape:
    """Accept an object."""
    fields = tuple((required | optional).items())
    return lambda value: (
        isinstance(value, dict)
        and required.keys() <= value.keys()
        and all(shape(value[name]) for name, shape in fields if name in value)
    )


def numbers(*names: str) -> dict[str, Shape]:
    """Return the fields of a `record` that are numbers."""
    return dict.fromkeys(names, number)


def list_of(shape: Shape) -> Shape:
    return lambda value: isinstance(value, list) and all(map(shape, value))


def map_of(shape: Shape) -> Shape:
    return lambda value: isinstance(value, dict) and all(map(shape, value.values()))


def all_of(*shapes: Shape) -> Shape:
    return lambda value: all(shape(value) for shape in shapes)


def or_empty(shape: Shape) -> Shape:
    """Also accept null and an empty object, for a reader that tests the value first."""
    return lambda value: value in (None, {}) or shape(value)
