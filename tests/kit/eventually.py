"""Waits for a condition with a deadline; the one place of the tests that polls."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeVar

import trio

Value = TypeVar("Value")
POLL_S = 0.01
PAUSE_MAX_S = 0.25
PATIENCE = 0.15
"""How much longer than necessary a wait may be: who asks less often leaves the processor to those who are asked."""


async def eventually(
    condition: Callable[[], Value | Awaitable[Value]], *, within_s: float = 10.0, what: str = ""
) -> Value:
    """Returns the first true value of `condition` (sync or async); fails with its last value when time is up."""
    start = trio.current_time()
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        waited_s = trio.current_time() - start
        if waited_s > within_s:
            raise AssertionError(f"waited {within_s} s for {what or 'a condition'}, last saw {value!r}")
        await trio.sleep(min(max(POLL_S, waited_s * PATIENCE), PAUSE_MAX_S))


async def eventually_in_asyncio(condition: Callable[[], Awaitable[Value]], *, within_s: float) -> Value:
    """`eventually` for tests that use nats-py."""
    start = time.monotonic()
    while not (value := await condition()):
        waited_s = time.monotonic() - start
        assert waited_s < within_s, f"waited {within_s} s for {condition.__qualname__}, last saw {value!r}"
        await asyncio.sleep(min(max(POLL_S, waited_s * PATIENCE), PAUSE_MAX_S))
    return value


def eventually_blocking(condition: Callable[[], Value], *, within_s: float = 60.0, what: str = "") -> Value:
    """`eventually` for tests without an event loop."""
    start = time.monotonic()
    while not (value := condition()):
        assert time.monotonic() - start < within_s, f"waited {within_s} s for {what or 'a condition'}"
        time.sleep(PAUSE_MAX_S)
    return value


async def paced(per_second: float) -> AsyncIterator[int]:
    """Counts from 1 at no more than this rate, for a steady load under asyncio."""
    for number in itertools.count(1):
        yield number
        await asyncio.sleep(1 / per_second)


async def holds(condition: Callable[[], Awaitable[bool]], *, for_s: float, what: str = "") -> None:
    """Fails as soon as `condition` does not hold; returns when it held for so long."""
    deadline = trio.current_time() + for_s
    while trio.current_time() < deadline:
        assert await condition(), what or "a condition does not hold any more"
        await trio.sleep(10 * POLL_S)
