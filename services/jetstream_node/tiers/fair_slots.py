"""Shares a number of concurrent requests between accounts."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio


class FairSlots:
    """A free slot goes to the waiting account that holds the fewest, and among equals to the one whose turn is next."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._held = Counter[str]()
        self._waiting: dict[str, deque[trio.Event]] = {}

    @asynccontextmanager
    async def hold(self, account: str) -> AsyncIterator[None]:
        granted = trio.Event()
        self._waiting.setdefault(account, deque()).append(granted)
        self._grant()
        try:
            await granted.wait()
            yield
        finally:
            if granted.is_set():
                self._release(account)
            else:
                self._withdraw(account, granted)

    def _grant(self) -> None:
        while self._free and self._waiting:
            account = min(self._waiting, key=self._held.__getitem__)
            waiters = self._waiting.pop(account)
            waiters.popleft().set()
            self._free -= 1
            self._held[account] += 1
            if waiters:
                self._waiting[account] = waiters

    def _release(self, account: str) -> None:
        self._free += 1
        self._held[account] -= 1
        if not self._held[account]:
            del self._held[account]
        self._grant()

    def _withdraw(self, account: str, granted: trio.Event) -> None:
        self._waiting[account].remove(granted)
        if not self._waiting[account]:
            del self._waiting[account]
