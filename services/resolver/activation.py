"""Activate account JWTs in all roles of the node (ADR-0026).

Updates that arrive during an activation are batched into the next one.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Collection, Mapping

import trio

from services.shared.config.jwt.active_accounts import summarize_account
from services.shared.config.options.node import Options
from services.shared.process.control import ApplyJwts, ReloadOutcome


class _Batch:
    __slots__ = ("error", "is_done", "tokens")

    def __init__(self) -> None:
        self.tokens: dict[str, str] = {}
        self.is_done = False
        self.error = ""


class AccountActivator:
    """Applies account updates. `send` reaches the supervisor; `relay`, if set, reaches separately started roles."""

    def __init__(self, send: Callable[[ApplyJwts], None], options: Options) -> None:
        self._send = send
        self.relay: Callable[[Mapping[str, str]], Awaitable[str]] | None = None
        self._request_ids = itertools.count(1)
        self._lock = trio.Lock()
        self._next = _Batch()
        self._responded = trio.Event()
        self._error = ""
        self.reload(options)

    def reload(self, options: Options) -> None:
        """Recompute the account sets from the active options."""
        claims = {account.name: account.claims for account in options.accounts if account.claims is not None}
        jwts = [claims.jwt for claims in claims.values()]
        self._tokens = {name: entry.jwt for name, entry in claims.items() if entry.jwt}
        self.accounts = frozenset(name for name in claims if claims[name].jwt)
        """The active accounts."""
        remotes = () if options.leafnodes is None else options.leafnodes.remotes
        imported = {name for token in jwts for name in summarize_account(token).imports_from}
        self.missing = (imported | claims.keys()).union(remote.account for remote in remotes) - self.accounts
        """Accounts to activate as soon as their JWT is known: the system account, exporters that active accounts
        import from, and accounts of leafnode remotes.
        """

    async def activate(self, tokens: Mapping[str, str]) -> str:
        """Activate these JWTs, removing accounts whose JWT is empty.

        Wait for completion and return any error message.
        """
        batch = self._next
        batch.tokens |= tokens
        async with self._lock:
            if not batch.is_done:
                self._next = _Batch()
                self._responded = trio.Event()
                self._send(ApplyJwts(request_id=next(self._request_ids), tokens=batch.tokens))
                await self._responded.wait()
                batch.is_done, batch.error = True, self._error
                if self.relay is not None and not batch.error:
                    batch.error = await self.relay(batch.tokens)
        return batch.error

    async def synchronize(self, removable: Collection[str]) -> str:
        """Relay every active JWT, and a removal for each inactive account in `removable`."""
        async with self._lock:
            return await self.relay(dict.fromkeys(removable, "") | self._tokens) if self.relay is not None else ""

    def on_outcome(self, outcome: ReloadOutcome) -> None:
        """Handle the supervisor's response."""
        self._error = outcome.error
        self._responded.set()
