"""Poll for a condition with a deadline, or pause for a stated reason. No other module of the tests sleeps."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

import trio

Value = TypeVar("Value")
MakeError = Callable[[], Exception]
POLL_S = 0.01
POLL_MAX_S = 0.25
BACKOFF_FRACTION = 0.15
"""The poll interval as a fraction of the time already waited.

Backing off leaves more CPU for the servers under test.
"""


@dataclass(frozen=True, slots=True)
class _Wait:
    """The schedule of one wait's polls."""

    clock: Callable[[], float]
    start: float
    within_s: float
    what: str
    poll_s: float | None
    error: MakeError | None

    def next_pause_s(self, last: object) -> float:
        """Return the time until the next poll, or fail if the wait is over."""
        waited_s = self.clock() - self.start
        if waited_s <= self.within_s:
            return self.poll_s or min(max(POLL_S, waited_s * BACKOFF_FRACTION), POLL_MAX_S)
        if self.error:
            raise self.error()
        raise AssertionError(f"waited {self.within_s} s for {self.what}, last saw {last!r}")


def _name(condition: object) -> str:
    return getattr(condition, "__qualname__", "a condition")


async def eventually(
    condition: Callable[[], Value | Awaitable[Value]],
    *,
    within_s: float = 10.0,
    what: str = "",
    poll_s: float | None = None,
    error: MakeError | None = None,
) -> Value:
    """Return the first truthy result of `condition` (sync or async), under trio or asyncio.

    On timeout, fail with its last result, or raise what `error` returns. `poll_s` replaces the growing interval.
    """
    clock = time.monotonic if _is_in_asyncio() else trio.current_time
    wait = _Wait(clock, clock(), within_s, what or _name(condition), poll_s, error)
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        await pace(wait.next_pause_s(value), why="the next poll is not due")


def eventually_blocking(
    condition: Callable[[], Value],
    *,
    within_s: float = 60.0,
    what: str = "",
    poll_s: float = POLL_MAX_S,
    error: MakeError | None = None,
) -> Value:
    """`eventually` for tests without an event loop."""
    wait = _Wait(time.monotonic, time.monotonic(), within_s, what or _name(condition), poll_s, error)
    while not (value := condition()):
        time.sleep(wait.next_pause_s(value))
    return value


async def pace(seconds: float, *, why: str) -> None:
    """Pause on purpose, under trio or asyncio: for a rate of load, simulated slowness, or time that must pass.

    `why` tells the reader which. A pause never stands in for a condition. A time that is already over yields once.
    """
    await (asyncio.sleep if _is_in_asyncio() else trio.sleep)(max(seconds, 0))


def pace_blocking(seconds: float, *, why: str) -> None:
    """`pace` for a thread without an event loop."""
    time.sleep(seconds)


def _is_in_asyncio() -> bool:
    try:
        return asyncio.current_task() is not None
    except RuntimeError:
        return False


async def rate_limited_count(per_second: float) -> AsyncIterator[int]:
    """Count from 1 at no more than the given rate, to generate steady load under asyncio."""
    for number in itertools.count(1):
        yield number
        await asyncio.sleep(1 / per_second)


async def consistently(condition: Callable[[], Awaitable[bool]], *, for_s: float, what: str = "") -> None:
    """Assert that `condition` stays true for `for_s` seconds."""
    deadline = trio.current_time() + for_s
    while trio.current_time() < deadline:
        assert await condition(), what or "the condition became false"
        await trio.sleep(10 * POLL_S)


async def every(interval_s: float) -> AsyncIterator[int]:
    """Count from 1 with a pause after each number, to generate steady load under trio."""
    for number in itertools.count(1):
        yield number
        await trio.sleep(interval_s)
