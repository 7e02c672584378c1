"""Hold a CONNECT while the resolver looks up the user's account.

Concurrent CONNECTs for one account share a lookup. Both the wait and the number of waiters are bounded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

import trio

LOOKUP_TIMEOUT_S: Final = 10.0
"""Longer than the resolver's own timeout, so it only fires if the resolver is down."""
WAITING_MAX: Final = 10_000


class _Lookup(NamedTuple):
    done: trio.Event
    deadline: float


class AccountLookup:
    """Pending account lookups. `request_lookup` calls the resolver."""

    __slots__ = ("_lookups", "_request_lookup", "_waiting")

    def __init__(self, request_lookup: Callable[[str], None]) -> None:
        self._request_lookup = request_lookup
        self._lookups: dict[str, _Lookup] = {}
        self._waiting = 0

    async def wait_for(self, account: str) -> None:
        """Wait until the resolver has looked up `account`, unless too many logins are waiting."""
        if self._waiting >= WAITING_MAX:
            return
        self._waiting += 1
        try:
            lookup = self._start_lookup(account)
            with trio.move_on_at(lookup.deadline) as timeout:
                await lookup.done.wait()
        finally:
            self._waiting -= 1
        if timeout.cancelled_caught:
            self.complete(account)

    def is_awaited(self, account: str) -> bool:
        return account in self._lookups

    def complete(self, account: str) -> None:
        """Wake the waiters for `account`, whether or not it was found."""
        lookup = self._lookups.pop(account, None)
        if lookup is not None:
            lookup.done.set()

    def _start_lookup(self, account: str) -> _Lookup:
        """Join the lookup in progress. One that timed out after all its waiters had left is started again."""
        now = trio.current_time()
        if account not in self._lookups or self._lookups[account].deadline <= now:
            self._lookups[account] = _Lookup(trio.Event(), deadline=now + LOOKUP_TIMEOUT_S)
            self._request_lookup(account)
        return self._lookups[account]
