"""Runs bcrypt checks in a bounded number of threads, with equal turns for each configured password.

Wrong guesses at one user's password therefore do not delay the logins of other users. A check that is cancelled before
it starts costs nothing.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from services.shared.identity.passwords import matches_bcrypt, matches_plain

LATE_S: Final = 1.0
"""A check that has waited this long for its turn may have outlived its client."""


class _Queue:
    """The checks against one hash. `verified` is a password that one of them has found correct."""

    __slots__ = ("checks", "turn", "verified")

    def __init__(self) -> None:
        self.checks = 0
        self.turn = trio.Lock()
        self.verified: str | None = None

    def has_verified(self, password: str) -> bool:
        return self.verified is not None and matches_plain(stored=self.verified, provided=password)


class PasswordChecks:
    """Each connection has at most one check, so the limits on connections bound the queues."""

    def __init__(self, *, threads: int) -> None:
        self._slots = trio.CapacityLimiter(threads)
        # A cancelled check frees its slot at once, but counts here until its thread has finished.
        self._threads = trio.CapacityLimiter(threads)
        self._queues: dict[str, _Queue] = {}

    async def matches(self, *, stored: str, provided: str, on_late: Callable[[], None] = lambda: None) -> bool:
        """Return whether `provided` matches the hash. Simultaneous logins with the right password share one check.

        `on_late` is called before a check that has waited for `LATE_S`, and may cancel the calling task.
        """
        late_at = trio.current_time() + LATE_S
        queue = self._queues.setdefault(stored, _Queue())
        if queue.has_verified(provided):
            return True
        queue.checks += 1
        try:
            async with queue.turn, self._slots:
                if queue.has_verified(provided):
                    return True
                if trio.current_time() >= late_at:
                    on_late()
                compare = partial(matches_bcrypt, stored=stored, provided=provided)
                if matched := await trio.to_thread.run_sync(compare, limiter=self._threads, abandon_on_cancel=True):
                    queue.verified = provided
                return matched
        finally:
            queue.checks -= 1
            if not queue.checks:
                del self._queues[stored]


_current: Final = trio.lowlevel.RunVar[PasswordChecks | None]("password checks", default=None)


def password_checks() -> PasswordChecks:
    """Return the instance that all listeners of this event loop share. It has one thread per processor."""
    if (checks := _current.get()) is None:
        checks = PasswordChecks(threads=len(os.sched_getaffinity(0)))
        _current.set(checks)
    return checks
