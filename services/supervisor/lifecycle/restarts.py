"""The restart policy for roles that exit unexpectedly.

The first restart is immediate, so a killed router is back within a second. Later restarts use capped exponential
backoff. The node gives up on a role that exits `FAILED_STARTS_MAX` times in a row without becoming ready. A role that
becomes ready between crashes is restarted indefinitely, and so is one without which the node can go on serving clients.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

MILLISECOND_NS: Final = 1_000_000
FIRST_DELAY_NS: Final = 100 * MILLISECOND_NS
DELAY_NS_MAX: Final = 10_000 * MILLISECOND_NS
STABLE_NS: Final = 30_000 * MILLISECOND_NS
"""A role's crash history is reset once it has been ready for this long."""
FAILED_STARTS_MAX: Final = 5


class CrashHistory(Struct, frozen=True, kw_only=True):
    """A role's consecutive crashes, and how many of them in a row happened before it was ready."""

    crashes: int = 0
    failed_starts: int = 0


class RestartAt(Struct, frozen=True, kw_only=True):
    """Restart the role at `at_ns`."""

    at_ns: int
    history: CrashHistory


class GiveUp(Struct, frozen=True, kw_only=True):
    """Stop restarting the role: it failed to start too many times."""

    failed_starts: int


def decide_restart(
    history: CrashHistory, *, ready_since_ns: int | None, now_ns: int, may_give_up: bool = True
) -> RestartAt | GiveUp:
    """Decide whether and when to restart a role that just exited. `ready_since_ns` is None if it never became ready."""
    if ready_since_ns is None:
        updated = replace(history, crashes=history.crashes + 1, failed_starts=history.failed_starts + 1)
    elif now_ns - ready_since_ns >= STABLE_NS:
        updated = CrashHistory(crashes=1)
    else:
        updated = CrashHistory(crashes=history.crashes + 1)
    if may_give_up and updated.failed_starts >= FAILED_STARTS_MAX:
        return GiveUp(failed_starts=updated.failed_starts)
    return RestartAt(at_ns=now_ns + backoff_ns(updated.crashes), history=updated)


def backoff_ns(crashes: int) -> int:
    """Return the delay after the nth consecutive crash: 0, then 100 ms, doubling up to 10 s."""
    if crashes <= 1:
        return 0
    exponent = min(crashes - 2, 32)
    return min(FIRST_DELAY_NS << exponent, DELAY_NS_MAX)


class RestartSchedule:
    """The crash history and pending restart of each role."""

    __slots__ = ("_due_ns", "_histories", "_incarnations")

    def __init__(self) -> None:
        self._histories: dict[str, CrashHistory] = {}
        self._due_ns: dict[str, int] = {}
        self._incarnations: Counter[str] = Counter()

    def on_exit(
        self, role: str, *, ready_since_ns: int | None, now_ns: int, may_give_up: bool = True
    ) -> RestartAt | GiveUp:
        """Record a crash and schedule a restart, unless the role has failed to start too often."""
        history = self._histories.get(role, CrashHistory())
        decision = decide_restart(history, ready_since_ns=ready_since_ns, now_ns=now_ns, may_give_up=may_give_up)
        if isinstance(decision, RestartAt):
            self._histories[role] = decision.history
            self._due_ns[role] = decision.at_ns
        return decision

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
