"""Expiry deadlines of connections authenticated by JWT."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from enum import Enum, auto
from typing import Final, NamedTuple

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.auth.result import Authorized
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.times import SECOND_NS

STALE_ENTRIES_MAX: Final = 1024
"""The heap is rebuilt when its cancelled and replaced deadlines outnumber the others by this many."""
TRACKING_NS: Final = 2_000_000_000
"""The engine waits this long for the response to a request, so it needs to know of no earlier request."""


class ExpiryStep(Enum):
    """What is due. A NATS client with a token of an issuer takes the last two steps, and any other client the first."""

    CLOSE = auto()
    TRACK_REQUESTS = auto()
    CLOSE_WHEN_ANSWERED = auto()


class Deadline(NamedTuple):
    at_ns: int
    error: str
    step: ExpiryStep


class ExpiryQueue:
    """A queue of wall-clock deadlines. `on_earlier_deadline` is called when a new entry becomes the earliest."""

    __slots__ = ("_expiries", "_queue", "on_earlier_deadline")

    def __init__(self) -> None:
        self._expiries: dict[int, Deadline] = {}
        self._queue: list[tuple[int, int]] = []
        self.on_earlier_deadline: Callable[[], None] = lambda: None

    def schedule(self, cid: int, authorized: Authorized) -> None:
        """Set or replace a connection's deadline after it authenticates."""
        credentials = None if authorized.user is None else authorized.user.credentials
        claims = authorized.account.claims
        if credentials is None and claims is not None and claims.logins_end_s:
            # An enrolled site has no JWT of its own.
            error = errors.ACCOUNT_AUTHENTICATION_EXPIRED
            self._set(cid, Deadline(claims.logins_end_s * SECOND_NS, error, ExpiryStep.CLOSE))
            return
        if credentials is None or credentials.expires_ns is None:
            self._expiries.pop(cid, None)
            return
        if authorized.issuer and authorized.listener is not ListenerKind.MQTT:
            at_ns, step = credentials.expires_ns - TRACKING_NS, ExpiryStep.TRACK_REQUESTS
        else:
            at_ns, step = credentials.expires_ns, ExpiryStep.CLOSE
        self._set(cid, Deadline(at_ns, credentials.expiry_error, step))

    def _set(self, cid: int, deadline: Deadline) -> None:
        self._expiries[cid] = deadline
        heapq.heappush(self._queue, (deadline.at_ns, cid))
        if self._queue[0] == (deadline.at_ns, cid):
            self.on_earlier_deadline()
        if len(self._queue) > 2 * len(self._expiries) + STALE_ENTRIES_MAX:
            self._queue = sorted((each.at_ns, waiting) for waiting, each in self._expiries.items())

    def cancel(self, cid: int) -> None:
        """Remove a closed connection's deadline."""
        self._expiries.pop(cid, None)

    def pop_expired(self, now_ns: int) -> list[tuple[int, Deadline]]:
        """Remove and return the deadlines that have passed, by connection."""
        expired: list[tuple[int, Deadline]] = []
        while (next_ns := self.next_ns()) is not None and next_ns <= now_ns:
            _, cid = heapq.heappop(self._queue)
            expired.append((cid, deadline := self._expiries.pop(cid)))
            if deadline.step is ExpiryStep.TRACK_REQUESTS:
                self._set(cid, Deadline(deadline.at_ns + TRACKING_NS, deadline.error, ExpiryStep.CLOSE_WHEN_ANSWERED))
        return expired

    def next_ns(self) -> int | None:
        """Return the earliest deadline, if any."""
        while self._queue:
            at_ns, cid = self._queue[0]
            if cid in self._expiries and self._expiries[cid].at_ns == at_ns:
                return at_ns
            heapq.heappop(self._queue)
        return None
