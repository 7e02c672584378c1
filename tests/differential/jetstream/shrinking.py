"""Shrink a sequence by removing operations and fields.

Working on the operations instead of Hypothesis's choices needs few server runs and also applies to saved files.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

import msgspec

from tests.differential.jetstream.operations import Json, Operation


def _smaller_values(value: Json) -> Iterator[Json]:
    if isinstance(value, dict):
        for key in value:
            yield {other: field for other, field in value.items() if other != key}
        for key, field in value.items():
            yield from (value | {key: smaller} for smaller in _smaller_values(field) if smaller)
    elif isinstance(value, list):
        for index, element in enumerate(value):
            yield value[:index] + value[index + 1 :]
            yield from ([*value[:index], smaller, *value[index + 1 :]] for smaller in _smaller_values(element))


def _smaller_operations(operation: Operation) -> Iterator[Operation]:
    for name, value in msgspec.structs.asdict(operation).items():
        if (value and name in ("payload", "back")) or (isinstance(value, dict) and len(value) > 1):
            yield msgspec.structs.replace(operation, **{name: type(value)()})
        for smaller in _smaller_values(value):
            yield msgspec.structs.replace(operation, **{name: smaller})


def shrink(sequence: Sequence[Operation], still_differs: Callable[[list[Operation]], object]) -> list[Operation]:
    """Return a smaller sequence for which `still_differs` holds. The last operation is never removed."""
    best = list(sequence)
    tried = [list(sequence)]

    def attempt(start: int, end: int, *replacement: Operation) -> bool:
        candidate = [*best[:start], *replacement, *best[end:]]
        if candidate in tried:
            return False
        tried.append(candidate)
        if differs := bool(still_differs(candidate)):
            best[:] = candidate
        return differs

    def remove_operations() -> None:
        for index in reversed(range(len(best) - 1)):
            attempt(index, index + 1)

    if len(best) > 3:
        attempt(1, len(best) - 1)
    remove_operations()
    before = list(best)
    for index in range(len(best)):
        while any(attempt(index, index + 1, smaller) for smaller in _smaller_operations(best[index])):
            pass
    if best != before:
        remove_operations()
    return best
