"""Splits work on thousands of streams, consumers or sources, so that it does not delay other streams and accounts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio

from services.shared.process.steps import Steps

T = TypeVar("T")

BATCH_SIZE: Final = 64
"""Deleting so many consumers takes up to 10 ms, and another account's request waits for a few such turns."""
PAGE_SIZE: Final = 256
"""The consumers that one query to the stream worker returns."""


async def run_steps(steps: Steps[T]) -> T:
    """Return the result of the steps, and let other tasks run between them."""
    while True:
        try:
            next(steps)
        except StopIteration as done:
            result: T = done.value
            return result
        await trio.lowlevel.checkpoint()


async def for_each_batch(
    items: Sequence[T],
    handle: Callable[[Sequence[T]], None],
    *,
    pause: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
) -> None:
    """Call `handle` with consecutive slices of `items`, and `pause` between two calls, so that other tasks run."""
    for start in range(0, len(items), BATCH_SIZE):
        if start:
            await pause()
        handle(items[start : start + BATCH_SIZE])
