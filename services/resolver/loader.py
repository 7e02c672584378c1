"""Decide which accounts to activate, and fetch their JWTs if they are not stored.

See `docs/design/identity.md#loading-accounts`.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from natsfleet.resolver.activation import AccountActivator
from natsfleet.resolver.claims_handler import ClaimsHandler
from natsfleet.resolver.lookups import FetchError
from natsfleet.resolver.store import ClaimsStore
from natsfleet.shared.config.jwt.active_accounts import summarize_account
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.plurals import counted

DEPENDENCIES_MAX: Final = 1000
"""Maximum number of accounts visited when following imports."""


class AccountLoader:
    """Activates stored JWTs. `find` fetches a missing one or raises FetchError."""

    def __init__(
        self,
        store: ClaimsStore,
        activator: AccountActivator,
        *,
        handler: Callable[[], ClaimsHandler],
        find: Callable[[str], Awaitable[str]],
        log: Logger,
    ) -> None:
        self._store = store
        self._activator = activator
        self._handler = handler
        self._find = find
        self._log = log
        self._loading: Counter[str] = Counter()

    def is_in_use(self, account: str) -> bool:
        """Return whether an account is active or being loaded, so that updates must be applied to it."""
        return account in self._activator.accounts or account in self._loading

    async def load(self, accounts: Iterable[str], *, is_quiet: bool = False) -> None:
        """Activate accounts and those they import from, fetching missing or expired JWTs.

        With `is_quiet`, failures are logged at debug level only.
        """
        seen: set[str] = set()
        jwts: dict[str, str] = {}
        pending = [*accounts]
        try:
            while pending and len(seen) < DEPENDENCIES_MAX:
                account = pending.pop()
                if account in seen:
                    continue
                seen.add(account)
                self._loading[account] += 1
                token = self._store.find(account)
                is_expired = time.time() > summarize_account(token).expires_s
                if account in self._activator.accounts and not is_expired:
                    continue
                if token and (error := self._handler().validate(token, expected_account=account).error):
                    self._warn(f"The stored JWT of account {account} can't be used: {error}", is_quiet=is_quiet)
                    token = ""
                if not token or is_expired:
                    token = await self.fetch(account, is_quiet=is_quiet)
                if token:
                    jwts[account] = token
                    pending += summarize_account(token).imports_from
            # An account may have been updated or deleted while another was being fetched.
            stored, is_full = self._store.tokens, self._store.is_full
            jwts = {name: stored.get(name, "" if is_full else token) for name, token in jwts.items()}
            await self._activate(jwts)
        except Exception as failure:
            report_internal_error(self._log, "an account lookup", failure)
        finally:
            self._release(seen)

    async def fetch(self, account: str, *, is_quiet: bool = False) -> str:
        """Fetch, validate and store an account's JWT. Return an empty string if that fails."""
        before = self._store.tokens.get(account)
        try:
            token = await self._find(account)
        except FetchError as failure:
            self._warn(f"Account fetch failed: {failure}", is_quiet=is_quiet)
            token = ""
        if (pushed := self._store.tokens.get(account)) != before:
            return pushed or ""
        if token and (error := self._handler().store_jwt(token, expected_account=account).error):
            self._warn(f"Rejected fetched JWT for account {account}: {error}", is_quiet=is_quiet)
            return ""
        return token

    async def refresh(self) -> None:
        """Fetch the JWT of each active account again, and activate those that have changed."""
        failures: list[str] = []
        for account in list(self._activator.accounts):
            before = self._activator.token_of(account)
            try:
                token = await self._find(account)
            except FetchError as failure:
                failures.append(str(failure))
                continue
            if token == before or self._activator.token_of(account) != before:
                continue
            result = self._handler().store_jwt(token, expected_account=account)
            if result.error:
                failures.append(f"account {account}: {result.error}")
            else:
                await self.apply({account: token})
        if failures:
            self._log.warn(f"Kept the JWT of {counted(len(failures), 'account')} after a failed refresh: {failures[0]}")

    async def synchronize(self, accounts: Sequence[str]) -> None:
        """Update a separately started role that has loaded `accounts`."""
        for start in range(0, len(accounts), DEPENDENCIES_MAX // 2):
            await self.load(accounts[start : start + DEPENDENCIES_MAX // 2])
        # Only a full resolver can conclude that a missing account was deleted.
        deleted = [account for account in accounts if self._store.is_full and not self._store.find(account)]
        if error := await self._activator.synchronize(deleted):
            self._log.error(f"Failed to send account JWTs to the other roles: {error}")

    async def apply(self, changes: Mapping[str, str]) -> str:
        """Activate changes to accounts that are in use, required or JetStream-enabled. Return any error message."""
        jwts = {
            name: token
            for name, token in changes.items()
            if self.is_in_use(name) or name in self._activator.missing or summarize_account(token).has_streams
        }
        pending = [name for token in jwts.values() for name in summarize_account(token).imports_from]
        while pending:
            name = pending.pop()
            if name not in jwts and name not in self._activator.accounts and (token := self._store.find(name)):
                jwts[name] = token
                pending += summarize_account(token).imports_from
        self._loading.update(jwts.keys())
        try:
            return await self._activate(jwts)
        finally:
            self._release(jwts)

    def _warn(self, text: str, *, is_quiet: bool) -> None:
        (self._log.debug if is_quiet else self._log.warn)(text)

    def _release(self, accounts: Iterable[str]) -> None:
        for account in accounts:
            self._loading[account] -= 1
            if not self._loading[account]:
                del self._loading[account]

    async def _activate(self, tokens: Mapping[str, str]) -> str:
        if not tokens:
            return ""
        error = await self._activator.activate(tokens)
        if error:
            self._log.error(f"Account JWTs were stored but could not be activated: {error}")
            return f"stored but not activated: {error}"
        return ""
