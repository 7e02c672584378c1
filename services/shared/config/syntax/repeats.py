"""Finds the values that a later definition of the same key replaced."""

from __future__ import annotations

from collections.abc import Iterator

from services.shared.config.syntax.parser import ConfigMap, Data, Date, Value
from services.shared.wire.quote import quote


def is_same_data(first: Data, second: Data) -> bool:
    """Compare two values, ignoring their positions and the order of keys."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(is_same_data(first[key].data, second[key].data) for key in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(
            is_same_data(one.data, other.data) for one, other in zip(first, second, strict=True)
        )
    if isinstance(first, Date) and isinstance(second, Date):
        return first.text == second.text
    return type(first) is type(second) and first == second


def describe_replacement(key: str, value: Value, replaced: Value) -> str:
    """Name both places, but neither value, since either may be a secret."""
    what = "the whole block" if isinstance(replaced.data, dict) else "the value"
    return f"{value.at}: {quote(key)} replaces {what} at {replaced.at}"


def find_replacements(config: ConfigMap) -> Iterator[str]:
    """Yield a warning for each value, at any depth, that is lost because its key is repeated."""
    return _search(config, set())


def _search(data: Data, visited: set[int]) -> Iterator[str]:
    if not isinstance(data, dict | list) or id(data) in visited:
        return
    visited.add(id(data))  # A variable shares its data with every reference to it.
    if isinstance(data, list):
        for element in data:
            yield from _search(element.data, visited)
        return
    for key, value in data.items():
        for replaced in value.replaced or ():
            is_variable = replaced.referenced and value.referenced
            if not is_variable and not is_same_data(replaced.data, value.data):
                yield describe_replacement(key, value, replaced)
        yield from _search(value.data, visited)
