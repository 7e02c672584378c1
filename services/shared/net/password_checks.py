"""Runs bcrypt checks in a bounded number of threads, with equal turns for each configured password.

Wrong guesses at one user's password therefore do not delay the logins of other users. A check that is cancelled before
it starts costs nothing. The passwords wait for a thread in the order of a `LoginQueue`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from natsfleet.shared.identity.passwords import matches_bcrypt, matches_plain
from natsfleet.shared.linux.process import cpu_limit
from natsfleet.shared.net.turns import LATE_S, Turns

BACKLOG_MAX: Final = 4
"""Number of passwords that wait for each thread, above which listeners slow down."""
PAUSE_S: Final = 0.1
"""Listeners only pause, so that guesses at many passwords cannot lock out the clients that need no check."""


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
        self._slots = Turns(threads)
        # A cancelled check frees its slot at once, but counts here until its thread has finished.
        self._threads = trio.CapacityLimiter(threads)
        self._queues: dict[str, _Queue] = {}
        self._backlog_max = BACKLOG_MAX * threads

    async def pause_if_behind(self) -> None:
        """Leave the processor to the checks for a moment if many different passwords are waiting."""
        if self._slots.count_timely() > self._backlog_max:
            await trio.sleep(PAUSE_S)

    async def matches(
        self, *, stored: str, provided: str, on_late: Callable[[], None] = lambda: None, is_urgent: bool = False
    ) -> bool:
        """Return whether `provided` matches the hash. Simultaneous logins with the right password share one check.

        `on_late` is called before a check that has waited for `LATE_S`, and may cancel the calling task. A check
        that `is_urgent` goes before those of other passwords.
        """
        late_at = trio.current_time() + LATE_S
        queue = self._queues.setdefault(stored, _Queue())
        if queue.has_verified(provided):
            return True
        queue.checks += 1
        try:
            async with queue.turn, self._slots.take(is_urgent=is_urgent):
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
    """Return the instance that all listeners of this event loop share. It has a thread for each usable processor."""
    if (checks := _current.get()) is None:
        checks = PasswordChecks(threads=cpu_limit())
        _current.set(checks)
    return checks
