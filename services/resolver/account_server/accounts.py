"""The operations behind the HTTP API. They run in the resolver's trio thread."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus
from typing import Final

from natsfleet.resolver.claims_handler import ClaimsHandler
from natsfleet.resolver.link import RouterLink
from natsfleet.resolver.loader import AccountLoader
from natsfleet.resolver.store import ClaimsStore
from natsfleet.shared.identity.errors import SUPERSEDED
from natsfleet.shared.identity.nkeys import KeyKind, is_public

LOOKUPS_MAX: Final = 64
"""Limit on concurrent lookups on other servers."""


class RequestError(Exception):
    """A request failed. The message is the response body."""

    def __init__(self, status: HTTPStatus, message: str) -> None:
        super().__init__(message)
        self.status = status


class AccountService:
    """Reads and updates the accounts of a full resolver. Methods raise RequestError."""

    def __init__(
        self, store: ClaimsStore, loader: AccountLoader, link: RouterLink, *, handler: Callable[[], ClaimsHandler]
    ) -> None:
        self._store = store
        self._loader = loader
        self._link = link
        self._handler = handler
        self._lookups = 0

    async def get(self, account: str) -> str:
        """Return an account's JWT. Ask other servers if it is not stored, because a push may have missed this one."""
        token = self._store.find(account)
        if not token and is_public(account, KeyKind.ACCOUNT) and self._link.is_connected:
            if self._lookups >= LOOKUPS_MAX:
                raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, "too many lookups of unknown accounts")
            self._lookups += 1
            try:
                token = await self._loader.fetch(account, is_quiet=True)
            finally:
                self._lookups -= 1
            if token:
                await self._loader.apply({account: token})
        if not token:
            raise RequestError(HTTPStatus.NOT_FOUND, "no matching account JWT")
        return token

    async def update(self, account: str, token: str) -> None:
        """Validate, store and apply a JWT as a push does, and send it to the other servers."""
        handler = self._handler()
        if error := handler.validate(token, expected_account=account).error:
            raise RequestError(HTTPStatus.BAD_REQUEST, error)
        self._check_not_replayed(account, token)
        self._check_connected()
        result = handler.store_valid_jwt(token, account=account)
        if result.error:
            raise RequestError(HTTPStatus.INTERNAL_SERVER_ERROR, f"error saving JWT: {result.error}")
        await self.notify(account)
        if error := await self._loader.apply(result.changes):
            raise RequestError(HTTPStatus.INTERNAL_SERVER_ERROR, error)

    async def notify(self, account: str) -> None:
        """Send an account's stored JWT to the other servers, on the subject that every resolver type listens to."""
        self._check_connected()
        if token := self._store.find(account):
            self._link.publish(f"$SYS.ACCOUNT.{account}.CLAIMS.UPDATE", token.encode())

    async def pack(self, *, count_max: int | None, now_s: int) -> dict[str, str]:
        """Return the unexpired JWTs by account."""
        tokens = self._store.tokens
        return {account: tokens[account] for account in self._store.unexpired(now_s=now_s)[:count_max]}

    def _check_connected(self) -> None:
        if not self._link.is_connected:
            message = "error sending notification of change: the resolver is not connected to the router"
            raise RequestError(HTTPStatus.SERVICE_UNAVAILABLE, message)

    def _check_not_replayed(self, account: str, token: str) -> None:
        """Reject a superseded JWT. Anyone can keep a copy of one, and posting it would undo a revocation or delete."""
        if self._handler().is_superseded(token, account=account):
            raise RequestError(HTTPStatus.CONFLICT, SUPERSEDED)
