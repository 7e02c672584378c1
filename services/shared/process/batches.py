"""Splits work on thousands of streams, consumers or sources, so that it does not delay other streams and accounts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import trio

from natsfleet.shared.process.steps import Steps, run_at_once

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


class StepQueue:
    """Finishes long computations one at a time, so that only one of them holds its intermediate results."""

    def __init__(self, nursery: trio.Nursery, *, name: str, waiting_max: int) -> None:
        self._nursery = nursery
        self._name = name
        self._waiting_max = waiting_max
        self._turn = trio.Lock()
        self._unfinished = 0

    def start(self, steps: Steps[None]) -> None:
        """Run the first step now, and any others in a task. If too many computations wait, run all steps now."""
        try:
            next(steps)
        except StopIteration:
            return
        if self._unfinished >= self._waiting_max:
            run_at_once(steps)
            return
        self._unfinished += 1
        self._nursery.start_soon(self._finish, steps, name=self._name)

    async def _finish(self, steps: Steps[None]) -> None:
        try:
            async with self._turn:
                await run_steps(steps)
        finally:
            self._unfinished -= 1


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
