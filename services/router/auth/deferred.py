"""Run the slow steps of authentication, bcrypt, account lookup and auth callout, in the background."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from services.router.auth.account_lookup import AccountLookup
from services.router.auth.result import (
    Authorized,
    AuthResult,
    AwaitAccount,
    CheckPassword,
    Delegate,
    PendingAuth,
    Rejected,
)
from services.shared.identity.passwords import matches_bcrypt


class DeferredAuth:
    """Completes pending authentications of clients and leafnodes. `on_done` is called after each one."""

    def __init__(
        self,
        nursery: trio.Nursery,
        lookup: AccountLookup,
        call_out: Callable[[Delegate], Awaitable[Authorized | Rejected]],
        *,
        on_done: Callable[[], None],
    ) -> None:
        self._nursery = nursery
        self._lookup = lookup
        self._call_out = call_out
        self._on_done = on_done

    def start(self, pending: PendingAuth, on_result: Callable[[AuthResult], None]) -> None:
        """Start a task that passes the final result to `on_result`."""
        self._nursery.start_soon(self._complete, pending, on_result)

    async def _complete(self, pending: PendingAuth, on_result: Callable[[AuthResult], None]) -> None:
        result: AuthResult = pending
        if isinstance(result, AwaitAccount):
            result = await self._lookup.resolve(result)
        if isinstance(result, CheckPassword):
            # bcrypt is deliberately slow, so run it in a thread.
            compare = partial(matches_bcrypt, stored=result.hash, provided=result.password)
            result = result.on_success if await trio.to_thread.run_sync(compare) else result.on_failure
        if isinstance(result, Delegate):
            result = await self._call_out(result)
        on_result(result)
        # Let the logins that one update released finish first, so that the first call covers them all.
        await trio.lowlevel.checkpoint()
        self._on_done()
