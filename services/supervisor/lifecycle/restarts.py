"""The restart policy for roles that exit unexpectedly.

The first restart is immediate, so a killed router is back within a second. Later restarts use capped exponential
backoff. The node gives up on a role that exits `FAILED_STARTS_MAX` times in a row without becoming ready. A role that
becomes ready between crashes is restarted indefinitely, and so is one without which the node can go on serving clients.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

MILLISECOND_NS: Final = 1_000_000
FIRST_DELAY_NS: Final = 100 * MILLISECOND_NS
DELAY_NS_MAX: Final = 10_000 * MILLISECOND_NS
STABLE_NS: Final = 30_000 * MILLISECOND_NS
"""A role's crash history is reset once it has been ready for this long."""
FAILED_STARTS_MAX: Final = 5


def backoff_ns(crashes: int) -> int:
    """Return the delay after the nth consecutive crash: 0, then 100 ms, doubling up to 10 s."""
    if crashes <= 1:
        return 0
    exponent = min(crashes - 2, 32)
    return min(FIRST_DELAY_NS << exponent, DELAY_NS_MAX)


class RestartSchedule:
    """The crash history and pending restart of each role."""

    def __init__(self) -> None:
        self._crashes: Counter[str] = Counter()
        self._failed_starts: Counter[str] = Counter()
        """How many of a role's consecutive crashes in a row happened before it was ready."""
        self._due_ns: dict[str, int] = {}
        self._incarnations: Counter[str] = Counter()

    def on_exit(self, role: str, *, ready_since_ns: int | None, now_ns: int, may_give_up: bool = True) -> int | None:
        """Schedule a restart and return its delay in nanoseconds, or None if the role has failed to start too often.

        `ready_since_ns` is None if the role never became ready.
        """
        was_stable = ready_since_ns is not None and now_ns - ready_since_ns >= STABLE_NS
        self._crashes[role] = 1 if was_stable else self._crashes[role] + 1
        self._failed_starts[role] = self._failed_starts[role] + 1 if ready_since_ns is None else 0
        if may_give_up and self._failed_starts[role] >= FAILED_STARTS_MAX:
            return None
        delay_ns = backoff_ns(self._crashes[role])
        self._due_ns[role] = now_ns + delay_ns
        return delay_ns

    def pop_due(self, now_ns: int) -> dict[str, int]:
        """Remove the restarts that are due, and return each role's new incarnation number."""
        due = [role for role, at_ns in self._due_ns.items() if now_ns >= at_ns]
        for role in due:
            del self._due_ns[role]
            self._incarnations[role] += 1
        return {role: self._incarnations[role] for role in due}

    def next_deadline_ns(self) -> int | None:
        return min(self._due_ns.values(), default=None)

    def cancel_all(self) -> None:
        self._due_ns.clear()
