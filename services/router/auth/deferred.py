"""Run the slow steps of authentication, bcrypt and account lookup, in the background."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from services.router.auth.account_lookup import AccountLookup
from services.router.auth.result import AuthResult, AwaitAccount, PendingAuth
from services.shared.identity.passwords import matches_bcrypt


class DeferredAuth:
    """Completes pending authentications of clients and leafnodes. `on_done` is called after each one."""

    def __init__(self, nursery: trio.Nursery, lookup: AccountLookup, *, on_done: Callable[[], None]) -> None:
        self._nursery = nursery
        self._lookup = lookup
        self._on_done = on_done

    def start(self, pending: PendingAuth, on_result: Callable[[AuthResult], None]) -> None:
        """Start a task that passes the final result to `on_result`."""
        self._nursery.start_soon(self._complete, pending, on_result)

    async def _complete(self, pending: PendingAuth, on_result: Callable[[AuthResult], None]) -> None:
        if isinstance(pending, AwaitAccount):
            on_result(await self._lookup.resolve(pending))
        else:
            # bcrypt is deliberately slow, so run it in a thread.
            compare = partial(matches_bcrypt, stored=pending.hash, provided=pending.password)
            on_result(pending.on_success if await trio.to_thread.run_sync(compare) else pending.on_failure)
        self._on_done()
