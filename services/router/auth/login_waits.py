"""Runs the slow steps of logins in the background: account lookup, bcrypt, auth callout, keys and the opening of streams."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple, assert_never

import trio

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.auth.logins import CalloutAnswer, Facts, Login, Logins
from natsfleet.router.auth.opening_accounts import OpeningAccounts
from natsfleet.router.auth.result import (
    Authorized,
    AuthResult,
    AwaitAccount,
    AwaitKeys,
    AwaitStreams,
    CheckPassword,
    Delegate,
    PendingAuth,
    Rejected,
)
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.password_checks import password_checks
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

LOOKUP_TIMEOUT_S: Final = 10.0
"""Longer than the resolver's own timeout, so it only fires if the resolver is down."""
WAITING_MAX: Final = 10_000


class _Lookup(NamedTuple):
    done: trio.Event
    deadline: float


class AccountLookup:
    """Pending account lookups. `request_lookup` calls the resolver.

    Concurrent CONNECTs for one account share a lookup. Both the wait and the number of waiters are bounded.
    """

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


def _is_urgent(result: AuthResult) -> bool:
    return isinstance(result, Authorized) and (result.account.is_system or result.listener is ListenerKind.LEAF)


class LoginWaits:
    """Implements `Waits` with one task per login. `on_done` is called after each one."""

    def __init__(
        self,
        logins: Logins,
        engine: ForwardingEngine,
        nursery: trio.Nursery,
        *,
        lookup: AccountLookup,
        opening: OpeningAccounts,
        call_out: Callable[[Delegate], Awaitable[Authorized | Rejected]],
        on_done: Callable[[], None],
        log: Logger,
    ) -> None:
        self._logins = logins
        self._engine = engine
        self._log = log
        self._nursery = nursery
        self._lookup = lookup
        self._opening = opening
        self._call_out = call_out
        self._on_done = on_done
        self._scopes: dict[int, trio.CancelScope] = {}

    def start(self, login: Login, pending: PendingAuth) -> None:
        scope = self._scopes[login.client.cid] = trio.CancelScope()
        self._nursery.start_soon(self._run, login, pending, scope, name="login")

    def cancel(self, cid: int) -> None:
        if (scope := self._scopes.pop(cid, None)) is not None:
            scope.cancel()

    async def _run(self, login: Login, pending: PendingAuth, scope: trio.CancelScope) -> None:
        cid = login.client.cid
        abort = partial(self._engine.close, cid, CloseReason.INTERNAL_ERROR, errors.INTERNAL_ERROR)
        with scope, Boundary(self._log, "a login", on_failure=abort):
            facts = Facts()
            result: AuthResult = pending
            while isinstance(result, PendingAuth):
                await self._wait(cid, result, facts)
                if scope.cancel_called:  # The connection closed just as the wait ended.
                    return
                result = self._logins.require_streams(facts.apply_to(self._logins.decide(login)))
            del self._scopes[cid]
            self._logins.finish(login, result)
            # Let the logins that one update released finish first, so that the first call covers them all.
            await trio.lowlevel.checkpoint()
            self._on_done()

    def _drop_if_gone(self, cid: int) -> None:
        """End a login whose client has given up.

        This is not done at once, because a client may send CONNECT and its messages and then close without waiting.
        """
        if self._engine.has_hung_up(cid):
            self._engine.close(cid, CloseReason.CLIENT_CLOSED)
            self.cancel(cid)

    async def _wait(self, cid: int, pending: PendingAuth, facts: Facts) -> None:
        match pending:
            case AwaitAccount():
                await self._lookup.wait_for(pending.account)
                facts.looked_up_accounts.add(pending.account)
            case AwaitKeys():
                assert self._logins.issuers is not None, "a server with issuers has their keys"
                await self._logins.issuers.wait_for(pending)
                facts.fetched_issuers.add(pending.issuer)
            case AwaitStreams():
                await self._opening.wait_for(pending.account)
            case CheckPassword():
                matches = await password_checks().matches(
                    stored=pending.hash,
                    provided=pending.password,
                    on_late=partial(self._drop_if_gone, cid),
                    is_urgent=_is_urgent(pending.on_success),
                )
                facts.password_matches[pending.hash] = matches
            case Delegate():
                facts.callout = CalloutAnswer(pending, await self._call_out(pending))
            case _:
                assert_never(pending)
