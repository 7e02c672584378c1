"""Condition variables keyed by Raft group."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

import trio

T = TypeVar("T")


class GroupSignals:
    """Lets tasks wait for a condition on a group."""

    def __init__(self) -> None:
        self._events: dict[int, trio.Event] = {}

    def notify(self, group: int) -> None:
        """Wake the group's waiters so that they recheck their predicates."""
        event = self._events.pop(group, None)
        if event is not None:
            event.set()

    async def wait_for(self, group: int, predicate: Callable[[], T], *, timeout_s: float) -> T:
        """Return the first truthy result of `predicate`, or its current result on timeout."""
        if value := predicate():
            return value
        with trio.move_on_after(timeout_s):
            while not (value := predicate()):
                await self._events.setdefault(group, trio.Event()).wait()
            return value
        return predicate()
