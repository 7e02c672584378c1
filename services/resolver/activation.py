"""Activate account JWTs in all roles of the node (`docs/design/identity.md#reloads`).

Updates that arrive during an activation are batched into the next one.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Set

import trio

from natsfleet.shared.config.jwt.account_changes import AccountChanges
from natsfleet.shared.config.jwt.active_accounts import accounts_named_by_links, summarize_account, take_parsed
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.control import ApplyJwts, ReloadOutcome


class _Batch:
    def __init__(self) -> None:
        self.tokens: dict[str, str] = {}
        self.attempt: trio.Event | None = None
        self.error: str | None = None
        """None until the batch is done."""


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

    @property
    def accounts(self) -> Set[str]:
        """The active accounts."""
        return self._tokens.keys()

    def token_of(self, account: str) -> str:
        """Return the JWT of an active account, or an empty string."""
        return self._tokens.get(account, "")

    @property
    def missing(self) -> Set[str]:
        """Accounts to activate as soon as their JWT is known: the system account, exporters that active accounts
        import from, and accounts of leafnode remotes and dedicated routes.
        """
        return self._missing

    def reload(self, options: Options, changes: AccountChanges | None = None) -> None:
        """Update the account sets from the active options. `changes` is set if nothing else differs."""
        if changes is None:
            self._tokens: dict[str, str] = {}
            self._needed = Counter(accounts_named_by_links(options))
            """The number of reasons to load each account."""
            self._needed.update(filter(None, [options.system_account]))
            self._missing = set(self._needed)
            changes = AccountChanges(accounts=options.accounts)
        for name in changes.removed:
            self._set_token(name, "")
        for account in changes.accounts:
            self._set_token(account.name, "" if account.claims is None else account.claims.jwt)

    def _set_token(self, account: str, token: str) -> None:
        previous = self._tokens.pop(account, "")
        if token:
            self._tokens[account] = token
        before, after = summarize_account(previous).imports_from, summarize_account(token).imports_from
        self._needed.subtract(before)
        self._needed.update(after)
        for name in (account, *before, *after):
            if not self._needed[name]:
                del self._needed[name]
            if name in self._needed and name not in self._tokens:
                self._missing.add(name)
            else:
                self._missing.discard(name)

    async def activate(self, tokens: Mapping[str, str]) -> str:
        """Activate these JWTs, removing accounts whose JWT is empty.

        Wait for completion and return any error message.
        """
        batch = self._next
        batch.tokens |= tokens
        while batch.error is None:
            if batch.attempt is None:
                await self._apply(batch)
            else:
                await batch.attempt.wait()
        return batch.error

    async def _apply(self, batch: _Batch) -> None:
        """Send a batch on behalf of all that wait for it. If this is cancelled, another of them takes over."""
        attempt = batch.attempt = trio.Event()
        try:
            async with self._lock:
                if self._next is batch:
                    self._next = _Batch()
                self._responded = trio.Event()
                parsed = take_parsed(batch.tokens.values())
                self._send(ApplyJwts(request_id=next(self._request_ids), tokens=batch.tokens, parsed=parsed))
                await self._responded.wait()
                error = self._error
                if self.relay is not None and not error:
                    error = await self.relay(batch.tokens)
                batch.error = error
        finally:
            batch.attempt = None
            attempt.set()

    async def synchronize(self, removable: Collection[str]) -> str:
        """Relay every active JWT, and a removal for each inactive account in `removable`."""
        async with self._lock:
            return await self.relay(dict.fromkeys(removable, "") | self._tokens) if self.relay is not None else ""

    def on_outcome(self, outcome: ReloadOutcome) -> None:
        """Handle the supervisor's response."""
        self._error = outcome.error
        self._responded.set()
