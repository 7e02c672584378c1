"""The subscriptions of a connection that many callers share. It is always read, so a slow caller loses its own."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import Final

from natsfleet.shared.client.client import RequestError
from natsfleet.shared.wire.client_protocol import Message

WAITING_BYTES_MAX: Final = 16 << 20
"""For one subscription."""
SHARED_BYTES_MAX: Final = 128 << 20
"""For all subscriptions of a connection."""
_MESSAGE_OVERHEAD_BYTES: Final = 256


class SlowReaderError(RequestError):
    """A subscription has ended because too much was waiting in it."""


class SharedBudget:
    """Counts what waits in all subscriptions of a connection."""

    def __init__(self) -> None:
        self.used_bytes = 0


def _measure(message: Message) -> int:
    return len(message.subject) + len(message.headers) + len(message.payload) + _MESSAGE_OVERHEAD_BYTES


class Subscription:
    """The messages that have arrived, in order. One task at a time may wait."""

    def __init__(self, subject: str, budget: SharedBudget) -> None:
        self.subject = subject
        self._budget = budget
        self._waiting: deque[Message] = deque()
        self._waiting_bytes = 0
        self._failure: RequestError | None = None
        self._changed = asyncio.Event()

    def add(self, message: Message) -> None:
        if self._failure is not None:
            return
        is_full = self._waiting_bytes > WAITING_BYTES_MAX or self._budget.used_bytes > SHARED_BYTES_MAX
        if is_full and self._waiting:
            self.fail(SlowReaderError("messages arrive faster than they are read", may_have_arrived=False))
            return
        self._waiting.append(message)
        self._count(_measure(message))
        self._changed.set()

    def fail(self, error: RequestError) -> None:
        """Let `next` raise the error once the messages are used up. The first error counts."""
        if self._failure is None:
            self._failure = error
        self._changed.set()

    def take(self) -> Message | None:
        """Return a message if one is waiting."""
        if not self._waiting:
            return None
        message = self._waiting.popleft()
        self._count(-_measure(message))
        return message

    async def next(self, *, timeout_s: float) -> Message | None:
        """Return the next message, or None after the timeout. Raise RequestError if the subscription has ended."""
        if not self._waiting and self._failure is None:
            self._changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._changed.wait()
        if not self._waiting and self._failure is not None:
            raise self._failure
        return self.take()

    def discard(self) -> None:
        """Drop what is still waiting."""
        self._waiting.clear()
        self._count(-self._waiting_bytes)

    def _count(self, size: int) -> None:
        self._waiting_bytes += size
        self._budget.used_bytes += size
