"""Expiry deadlines of connections authenticated by JWT."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Final

from services.router.auth.result import Authorized

STALE_ENTRIES_MAX: Final = 1024
"""The heap is rebuilt when its cancelled and replaced deadlines outnumber the others by this many."""


class ExpiryQueue:
    """A queue of wall-clock deadlines. `on_earlier_deadline` is called when a new entry becomes the earliest."""

    __slots__ = ("_expiries", "_queue", "on_earlier_deadline")

    def __init__(self) -> None:
        self._expiries: dict[int, tuple[int, str]] = {}
        self._queue: list[tuple[int, int]] = []
        self.on_earlier_deadline: Callable[[], None] = lambda: None

    def schedule(self, cid: int, authorized: Authorized) -> None:
        """Set or replace a connection's deadline after it authenticates."""
        credentials = None if authorized.user is None else authorized.user.credentials
        if credentials is None or credentials.expires_ns is None:
            self._expiries.pop(cid, None)
            return
        self._expiries[cid] = (credentials.expires_ns, credentials.expiry_error)
        heapq.heappush(self._queue, (credentials.expires_ns, cid))
        if self._queue[0] == (credentials.expires_ns, cid):
            self.on_earlier_deadline()
        if len(self._queue) > 2 * len(self._expiries) + STALE_ENTRIES_MAX:
            self._queue = sorted((at_ns, waiting) for waiting, (at_ns, _) in self._expiries.items())

    def cancel(self, cid: int) -> None:
        """Remove a closed connection's deadline."""
        self._expiries.pop(cid, None)

    def pop_expired(self, now_ns: int) -> list[tuple[int, str]]:
        """Remove and return the expired connections, each with the error to send."""
        expired: list[tuple[int, str]] = []
        while (next_ns := self.next_ns()) is not None and next_ns <= now_ns:
            _, cid = heapq.heappop(self._queue)
            expired.append((cid, self._expiries.pop(cid)[1]))
        return expired

    def next_ns(self) -> int | None:
        """Return the earliest deadline, if any."""
        while self._queue:
            at_ns, cid = self._queue[0]
            if cid in self._expiries and self._expiries[cid][0] == at_ns:
                return at_ns
            heapq.heappop(self._queue)
        return None
