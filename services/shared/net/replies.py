"""Matches replies to the trio tasks that wait for them. The callers send the requests, each in its own way."""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Generic, TypeVar

import trio

Reply = TypeVar("Reply")


class Replies(Generic[Reply]):
    """The replies to one request, in the order of their arrival."""

    __slots__ = ("_receiver",)

    def __init__(self, receiver: trio.MemoryReceiveChannel[Reply]) -> None:
        self._receiver = receiver

    async def next(self) -> Reply:
        """Wait for a reply. One that has arrived is returned even if the caller's deadline has passed."""
        try:
            return self._receiver.receive_nowait()
        except trio.WouldBlock:
            return await self._receiver.receive()

    async def collect(self, *, timeout_s: float, is_last: Callable[[Reply], bool] = lambda reply: True) -> list[Reply]:
        """Return the replies up to the one that `is_last`, or those that arrived before the timeout."""
        replies: list[Reply] = []
        with trio.move_on_after(timeout_s):
            while not replies or not is_last(replies[-1]):
                replies.append(await self.next())
        return replies


class PendingRequests(Generic[Reply]):
    """The requests that await replies, by reply subject or another key."""

    __slots__ = ("_senders",)

    def __init__(self) -> None:
        self._senders: dict[Hashable, trio.MemorySendChannel[Reply]] = {}

    @contextmanager
    def expect(self, key: Hashable) -> Iterator[Replies[Reply]]:
        """Keep the replies for `key` while the block runs."""
        self._senders[key], receiver = trio.open_memory_channel[Reply](math.inf)
        try:
            yield Replies(receiver)
        finally:
            del self._senders[key]

    def deliver(self, key: Hashable, reply: Reply) -> None:
        """Pass a reply on, or drop it if its request has ended."""
        if (sender := self._senders.get(key)) is not None:
            sender.send_nowait(reply)
