"""Hold a CONNECT while the resolver looks up the user's account.

Concurrent CONNECTs for one account share a lookup. Both the wait and the number of waiters are bounded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from services.router.auth.authenticate import authenticate
from services.router.auth.directory import AuthDirectory, ListenerKind
from services.router.auth.result import AuthResult, AwaitAccount

LOOKUP_TIMEOUT_S: Final = 10.0
"""Longer than the resolver's own timeout, so it only fires if the resolver is down."""
WAITING_MAX: Final = 10_000


class AccountLookup:
    """Pending account lookups. `request_lookup` calls the resolver; `directory` returns a listener's accounts."""

    __slots__ = ("_directory", "_lookups", "_request_lookup", "_waiting")

    def __init__(
        self, request_lookup: Callable[[str], None], directory: Callable[[ListenerKind], AuthDirectory]
    ) -> None:
        self._request_lookup = request_lookup
        self._directory = directory
        self._lookups: dict[str, trio.Event] = {}
        self._waiting = 0

    async def resolve(self, pending: AwaitAccount) -> AuthResult:
        """Wait for the lookup to finish, then authenticate again."""
        await self.wait_for(pending.account)
        result = authenticate(
            connect_options=pending.connect_options,
            context=pending.context,
            directory=self._directory(pending.context.listener),
        )
        return result.on_failure if isinstance(result, AwaitAccount) else result

    async def wait_for(self, account: str) -> None:
        """Wait until the resolver has looked up `account`, unless too many logins are waiting."""
        if self._waiting >= WAITING_MAX:
            return
        self._waiting += 1
        try:
            with trio.move_on_after(LOOKUP_TIMEOUT_S) as timeout:
                await self._start_lookup(account).wait()
        finally:
            self._waiting -= 1
        if timeout.cancelled_caught:
            self.complete(account)

    def complete(self, account: str) -> None:
        """Wake the waiters for `account`, whether or not it was found."""
        lookup = self._lookups.pop(account, None)
        if lookup is not None:
            lookup.set()

    def _start_lookup(self, account: str) -> trio.Event:
        if account not in self._lookups:
            self._lookups[account] = trio.Event()
            self._request_lookup(account)
        return self._lookups[account]
