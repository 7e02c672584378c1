"""Schedules for STATSZ and account connection events. Times are monotonic nanoseconds."""

from __future__ import annotations

from itertools import islice, takewhile
from typing import Final

SECOND_NS: Final = 1_000_000_000
INITIAL_DELAY_NS: Final = 250_000_000
"""Delay before the first STATSZ event."""
INTERVAL_FIRST_NS: Final = SECOND_NS
INTERVAL_MAX_NS: Final = 10 * SECOND_NS
INTERVAL_MIN_NS: Final = SECOND_NS
"""Minimum interval between STATSZ events, including requested ones."""
ACCOUNT_INTERVAL_NS: Final = 30 * SECOND_NS


class Heartbeat:
    """The STATSZ schedule: shortly after startup, then at intervals that double up to ten seconds."""

    __slots__ = ("_interval_ns", "_last_ns", "due_ns")

    def __init__(self, now_ns: int) -> None:
        self.due_ns = now_ns + INITIAL_DELAY_NS
        self._interval_ns = INTERVAL_FIRST_NS
        self._last_ns: int | None = None

    def beat(self, now_ns: int) -> bool:
        """Return whether a heartbeat is due, and if so schedule the next one."""
        if now_ns < self.due_ns:
            return False
        self.due_ns = now_ns + self._interval_ns
        self._interval_ns = min(2 * self._interval_ns, INTERVAL_MAX_NS)
        return True

    def allow_send(self, now_ns: int) -> bool:
        """Return whether the rate limit allows an event now, and if so count it as sent."""
        if self._last_ns is not None and now_ns - self._last_ns < INTERVAL_MIN_NS:
            return False
        self._last_ns = now_ns
        return True


class AccountHeartbeats:
    """Schedules each account's next connections event a fixed interval after its last."""

    __slots__ = ("_due_ns",)

    def __init__(self) -> None:
        self._due_ns: dict[str, int] = {}
        """In order of time."""

    def mark_sent(self, account: str, now_ns: int) -> None:
        self._due_ns.pop(account, None)
        self._due_ns[account] = now_ns + ACCOUNT_INTERVAL_NS

    def pop_due(self, now_ns: int) -> list[str]:
        """Remove and return the accounts that are due. `mark_sent` schedules them again."""
        due = list(takewhile(lambda account: now_ns >= self._due_ns[account], self._due_ns))
        for account in due:
            del self._due_ns[account]
        return due

    def next_ns(self, *, at_latest_ns: int) -> int:
        """Return the next deadline, capped at `at_latest_ns`."""
        return min((*islice(self._due_ns.values(), 1), at_latest_ns))
