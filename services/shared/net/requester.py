"""Sends NATS requests over any transport, and hands each reply to the task that waits for it.

It imports no event loop, so a role loads only its own. Timeouts and repetitions are the caller's.

See `docs/design/operations.md#requests`.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Generic, Protocol, TypeAlias, TypeVar

Reply = TypeVar("Reply")


class Event(Protocol):
    """The events of trio, asyncio and anyio all fit."""

    def set(self) -> None: ...

    async def wait(self) -> object: ...


NewEvent: TypeAlias = Callable[[], Event]


class Publish(Protocol):
    """The transport. It queues a message without waiting."""

    def __call__(self, subject: str, payload: bytes, /, *, reply: str, headers: bytes) -> None: ...


class Inbox(Generic[Reply]):
    """What has arrived for `subject`, in order. `asked` is the subject of the request that it answers, if any.

    One task at a time may wait. A memory channel would allow more, but takes longer to set up for each request.
    """

    __slots__ = ("_arrived", "_failure", "_new_event", "_waiting", "asked", "received", "subject")

    def __init__(self, new_event: NewEvent, *, subject: str = "", asked: str = "") -> None:
        self.subject = subject
        self.asked = asked
        self.received = 0
        self._new_event = new_event
        self._arrived: deque[Reply] = deque()
        self._failure: Exception | None = None
        self._waiting: Event | None = None

    @property
    def is_unanswered(self) -> bool:
        return not self.received and self._failure is None

    def add(self, reply: Reply) -> None:
        self.received += 1
        self._arrived.append(reply)
        self._wake()

    def fail(self, error: Exception) -> None:
        """Let `next` raise the error once the replies are used up. The first error counts."""
        if self._failure is None:
            self._failure = error
        self._wake()

    def _wake(self) -> None:
        if self._waiting is not None:
            self._waiting.set()

    async def next(self) -> Reply:
        """Wait for a reply. One that has arrived is returned even if the caller's deadline has passed."""
        while not self._arrived:
            if self._failure is not None:
                raise self._failure
            if self._waiting is not None:
                raise RuntimeError("another task is waiting for the replies to this request")
            self._waiting = self._new_event()
            try:
                await self._waiting.wait()
            finally:
                self._waiting = None
        return self._arrived.popleft()

    def take_waiting(self) -> list[Reply]:
        """Return the replies that have arrived, or raise the error if there is one."""
        if self._failure is not None:
            raise self._failure
        replies = list(self._arrived)
        self._arrived.clear()
        return replies


class Requester(Generic[Reply]):
    """Numbers its reply subjects after `prefix`. The owner subscribes to `wildcard`, and passes on what arrives."""

    def __init__(self, publish: Publish, *, prefix: str, new_event: NewEvent) -> None:
        self._publish = publish
        self._prefix = prefix
        self._new_event = new_event
        self._numbers = itertools.count(1)
        self._inboxes: dict[str, Inbox[Reply]] = {}

    @property
    def wildcard(self) -> str:
        return f"{self._prefix}*"

    @property
    def inboxes(self) -> list[Inbox[Reply]]:
        """Those of the requests that have not ended."""
        return list(self._inboxes.values())

    @contextmanager
    def send(self, subject: str, payload: bytes, *, headers: bytes = b"", reply: str = "") -> Iterator[Inbox[Reply]]:
        """Send a request, and keep its replies while the block runs. `reply` replaces the numbered subject."""
        reply = reply or f"{self._prefix}{next(self._numbers)}"
        inbox: Inbox[Reply] = Inbox(self._new_event, subject=reply, asked=subject)
        self._inboxes[reply] = inbox
        try:
            self._publish(subject, payload, reply=reply, headers=headers)
            yield inbox
        finally:
            del self._inboxes[reply]

    def deliver(self, subject: str, reply: Reply) -> None:
        """Pass a reply on, or drop it if its request has ended."""
        if (inbox := self._inboxes.get(subject)) is not None:
            inbox.add(reply)
