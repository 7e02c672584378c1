"""Ordering of mutations. Changes to a stream are serialized; changes to different consumers run concurrently."""

from __future__ import annotations

from collections.abc import Iterable
from types import TracebackType
from typing import Final, TypeAlias

import trio

WHOLE_STREAM: Final = ""
"""The lock scope that covers a stream and all its consumers."""

StreamKey: TypeAlias = tuple[int, str]
"""Account ID and stream name."""


class StreamLocks:
    """FIFO locks for streams and their consumers."""

    __slots__ = ("_latest",)

    def __init__(self) -> None:
        self._latest: dict[StreamKey, dict[str, trio.Event]] = {}

    def enqueue(self, stream: StreamKey, scope: str) -> StreamLock:
        """Queue for the lock on one consumer or on `WHOLE_STREAM`. Enter the result to acquire it."""
        latest = self._latest.setdefault(stream, {})
        predecessors = (
            list(latest.values())
            if scope == WHOLE_STREAM
            else [latest[name] for name in (WHOLE_STREAM, scope) if name in latest]
        )
        if scope == WHOLE_STREAM:
            latest.clear()
        done = latest[scope] = trio.Event()
        return StreamLock(self, (stream, scope), predecessors, done)

    def release(self, stream: StreamKey, scope: str, done: trio.Event) -> None:
        """Release a lock and wake its waiters."""
        done.set()
        latest = self._latest.get(stream, {})
        if latest.get(scope) is done:
            del latest[scope]
            if not latest:
                del self._latest[stream]


class StreamLock:
    """An async context manager that waits for all earlier conflicting locks on entry and releases on exit."""

    __slots__ = ("_done", "_key", "_locks", "_predecessors")

    def __init__(
        self, locks: StreamLocks, key: tuple[StreamKey, str], predecessors: Iterable[trio.Event], done: trio.Event
    ) -> None:
        self._locks = locks
        self._key = key
        self._predecessors = predecessors
        self._done = done

    async def __aenter__(self) -> None:
        for event in self._predecessors:
            await event.wait()
        self._predecessors = ()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._locks.release(*self._key, self._done)
