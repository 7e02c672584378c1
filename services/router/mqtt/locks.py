"""Lets one connection or sweep at a time work on a session in this router."""

from __future__ import annotations

from typing import Protocol

import trio


class Holder(Protocol):
    def evict(self) -> None:
        """Release the session soon, because another connection wants it."""

    def on_replaced(self, seq: int) -> None:
        """Learn that another router wrote the session's state at this sequence."""


class SessionLocks:
    """Sessions are identified by key."""

    def __init__(self) -> None:
        self._holders: dict[str, Holder] = {}
        self._released: dict[str, trio.Event] = {}

    def holder(self, key: str) -> Holder | None:
        return self._holders.get(key)

    def try_acquire(self, key: str, holder: Holder) -> bool:
        return self._holders.setdefault(key, holder) is holder

    async def acquire(self, key: str, holder: Holder) -> None:
        """Take the session from its holder."""
        while not self.try_acquire(key, holder):
            await self.evict(key)

    async def evict(self, key: str) -> None:
        """Wait until the current holder, if there is one, has released the session."""
        if (holder := self._holders.get(key)) is not None:
            released = self._released.setdefault(key, trio.Event())
            holder.evict()
            await released.wait()

    def release(self, key: str, holder: Holder) -> None:
        if self._holders.get(key) is holder:
            del self._holders[key]
            if (released := self._released.pop(key, None)) is not None:
                released.set()
