"""Waits for replies under trio, also for those that are no NATS messages, such as the results of the stream worker."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

import trio

from natsfleet.shared.net.requester import Inbox

Reply = TypeVar("Reply")


async def collect(
    inbox: Inbox[Reply], *, timeout_s: float, is_last: Callable[[Reply], bool] = lambda reply: True
) -> list[Reply]:
    """Return the replies up to the one that `is_last`, or those that arrived before the timeout."""
    replies: list[Reply] = []
    with trio.move_on_after(timeout_s):
        while not replies or not is_last(replies[-1]):
            replies.append(await inbox.next())
    return replies


class _Expectation(Generic[Reply]):
    """A class is quicker than `contextmanager`, and every request to the stream worker takes one."""

    __slots__ = ("_inboxes", "_key")

    def __init__(self, inboxes: dict[Hashable, Inbox[Reply]], key: Hashable) -> None:
        self._inboxes = inboxes
        self._key = key

    def __enter__(self) -> Inbox[Reply]:
        inbox: Inbox[Reply] = Inbox(trio.Event)
        self._inboxes[self._key] = inbox
        return inbox

    def __exit__(self, *_: object) -> None:
        del self._inboxes[self._key]


class PendingRequests(Generic[Reply]):
    """The requests that await replies, by a key of the caller's choice. The caller sends them."""

    __slots__ = ("_inboxes",)

    def __init__(self) -> None:
        self._inboxes: dict[Hashable, Inbox[Reply]] = {}

    def expect(self, key: Hashable) -> _Expectation[Reply]:
        """Return a context manager that keeps the replies for `key`."""
        return _Expectation(self._inboxes, key)

    def deliver(self, key: Hashable, reply: Reply) -> None:
        """Pass a reply on, or drop it if its request has ended."""
        if (inbox := self._inboxes.get(key)) is not None:
            inbox.add(reply)
