"""Matches replies to the trio tasks that wait for them. The callers send the requests, each in its own way."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from typing import Generic, Self, TypeVar

import trio

Reply = TypeVar("Reply")


class Replies(Generic[Reply]):
    """The replies to one request, in the order of their arrival. They are kept while its `with` block runs.

    One task at a time may wait. A memory channel would allow more, but takes longer to set up for each request.
    """

    __slots__ = ("_arrived", "_key", "_pending", "_task")

    def __init__(self, pending: dict[Hashable, Self], key: Hashable) -> None:
        self._pending = pending
        self._key = key
        self._arrived: deque[Reply] = deque()
        self._task: trio.lowlevel.Task | None = None

    def __enter__(self) -> Self:
        self._pending[self._key] = self
        return self

    def __exit__(self, *_: object) -> None:
        del self._pending[self._key]

    def add(self, reply: Reply) -> None:
        self._arrived.append(reply)
        if (task := self._task) is not None:
            self._task = None
            trio.lowlevel.reschedule(task)

    async def next(self) -> Reply:
        """Wait for a reply. One that has arrived is returned even if the caller's deadline has passed."""
        if not self._arrived:
            if self._task is not None:
                raise trio.BusyResourceError("another task is waiting for the replies to this request")
            self._task = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort)
        return self._arrived.popleft()

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED

    async def collect(self, *, timeout_s: float, is_last: Callable[[Reply], bool] = lambda reply: True) -> list[Reply]:
        """Return the replies up to the one that `is_last`, or those that arrived before the timeout."""
        replies: list[Reply] = []
        with trio.move_on_after(timeout_s):
            while not replies or not is_last(replies[-1]):
                replies.append(await self.next())
        return replies


class PendingRequests(Generic[Reply]):
    """The requests that await replies, by reply subject or another key."""

    __slots__ = ("_by_key",)

    def __init__(self) -> None:
        self._by_key: dict[Hashable, Replies[Reply]] = {}

    def expect(self, key: Hashable) -> Replies[Reply]:
        """Return a context manager that keeps the replies for `key`."""
        return Replies(self._by_key, key)

    def deliver(self, key: Hashable, reply: Reply) -> None:
        """Pass a reply on, or drop it if its request has ended."""
        if (replies := self._by_key.get(key)) is not None:
            replies.add(reply)
