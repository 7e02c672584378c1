"""Orders changes to the stream assignments, and lets creations or deletions share a commit.

See `docs/design/raft.md#many-streams`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from enum import Enum, auto
from typing import Final

import trio
from msgspec import Struct

HOLDERS_MAX: Final = 64
"""Bounds the work that a request of another mode or account waits for."""


class Mode(Enum):
    """Holders of one mode may overlap, unless it is `EXCLUSIVE`."""

    CREATE = auto()
    DELETE = auto()
    EXCLUSIVE = auto()


class _Waiter(Struct, frozen=True, eq=False):
    mode: Mode
    granted: trio.Event


class AssignmentLock:
    """A FIFO lock."""

    __slots__ = ("_holders", "_mode", "_waiters")

    def __init__(self) -> None:
        self._mode = Mode.EXCLUSIVE
        self._holders = 0
        self._waiters: deque[_Waiter] = deque()

    @asynccontextmanager
    async def hold(self, mode: Mode = Mode.EXCLUSIVE) -> AsyncIterator[None]:
        """Hold the lock in `mode` for the duration of the block."""
        await self.acquire(mode)
        try:
            yield
        finally:
            self.release()

    async def acquire(self, mode: Mode) -> None:
        """Wait for the lock. This does not yield to the event loop if it is available."""
        if not self._waiters and self._admit(mode):
            return
        waiter = _Waiter(mode, trio.Event())
        self._waiters.append(waiter)
        try:
            await waiter.granted.wait()
        except BaseException:
            if waiter.granted.is_set():
                self._holders -= 1
            else:
                self._waiters.remove(waiter)
            self._wake()
            raise

    def release(self) -> None:
        """Give up one hold."""
        self._holders -= 1
        self._wake()

    def _admit(self, mode: Mode) -> bool:
        if self._holders and (mode is not self._mode or mode is Mode.EXCLUSIVE or self._holders >= HOLDERS_MAX):
            return False
        self._mode = mode
        self._holders += 1
        return True

    def _wake(self) -> None:
        while self._waiters and self._admit(self._waiters[0].mode):
            self._waiters.popleft().granted.set()
