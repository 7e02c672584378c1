"""Long computations, written as generators that yield wherever other tasks may run.

The same code then serves a start, which has no event loop yet, and a reload, which must not delay logins. `batches`
has the driver for the event loop.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from functools import partial
from typing import Final, TypeAlias, TypeVar

T = TypeVar("T")
Item = TypeVar("Item")

Steps: TypeAlias = Generator[None, None, T]

STEP_SIZE: Final = 512
"""Compiling so many users or accounts takes a few milliseconds."""


def map_in_steps(convert: Callable[[Item], T], items: Sequence[Item]) -> Steps[list[T]]:
    """Return the converted items."""
    return convert_in_steps(partial(map, convert), items)


def convert_in_steps(convert: Callable[[Sequence[Item]], Iterable[T]], items: Sequence[Item]) -> Steps[list[T]]:
    """Join the results for consecutive slices of the items. A short list is converted without a pause."""
    results: list[T] = []
    for start in range(0, len(items), STEP_SIZE):
        results += convert(items[start : start + STEP_SIZE])
        if len(items) > STEP_SIZE:
            yield
    return results


def filter_in_steps(is_wanted: Callable[[Item], bool], items: Sequence[Item]) -> Steps[list[Item]]:
    """Return the wanted items."""
    return convert_in_steps(partial(filter, is_wanted), items)


def run_at_once(steps: Steps[T]) -> T:
    """Return the result of the steps, without pausing between them."""
    try:
        while True:
            next(steps)
    except StopIteration as done:
        result: T = done.value
        return result
