"""Lets the system account back up and restore other accounts, as far as `fleet { backup_grant }` allows.

`ACCOUNT.BACKUP` lists the accounts. `ACCOUNT.BACKUP.<account>.<request>` runs a request of the API in one of them.

See `docs/design/operations.md#backups`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from urllib.parse import unquote

from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers.request import Request, is_own_request
from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall, ApiDispatcher
from natsfleet.jetstream_node.api.serving.endpoint_table import ApiEndpoint
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.shared.backup.requests import ENDPOINT, UNRESOLVED, BackupAccounts
from natsfleet.shared.config.options.node import BackupGrant
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote

BACKUP_TOKENS: Final = ENDPOINT.split(".")
_FORBIDDEN: Final = 403


class BackupAccess:
    """Matches the system account's requests below `ACCOUNT.BACKUP`. It grants nothing until `configure` is called."""

    def __init__(self, dispatcher: ApiDispatcher, registry: Registry, *, node: str) -> None:
        self._dispatcher = dispatcher
        self._registry = registry
        self._node = node
        self._grant: BackupGrant = "none"
        self._look_up: Callable[[str], None] | None = None

    def configure(self, grant: BackupGrant, *, look_up: Callable[[str], None] | None) -> None:
        """Set the grant. `look_up` asks the resolver for an account, if there is a resolver."""
        self._grant, self._look_up = grant, look_up

    def match(self, system: Account, tokens: list[str], event: Delivery) -> ApiCall | None:
        """Return the call for the `tokens` after `ACCOUNT.BACKUP`. Its response goes to the system account."""
        if not is_own_request(event.headers, account=system.name):
            return None
        name, matched = (
            unquote(tokens[0]) if tokens else "",
            self._dispatcher.find(tokens[1:] if tokens else BACKUP_TOKENS),
        )
        if matched is None or matched[0].backup_grant == "none":
            error = ApiError(ErrorCode.BAD_REQUEST, "a backup grant does not include this request", code=_FORBIDDEN)
            return _refuse(system, event, error)
        if refusal := self._check_grant(matched[0].backup_grant, system, event):
            return refusal
        endpoint, args = matched
        account = self._registry.find_account(name)
        if not tokens or (endpoint.allows_missing_account and (account is None or account.limits is None)):
            return ApiCall(system, replace(endpoint, is_system=True), args, event, is_granted=True)
        if account is not None:
            return ApiCall(account, endpoint, args, event, is_granted=True)
        if self._look_up is None or not is_public(name, KeyKind.ACCOUNT):
            error = ApiError(ErrorCode.NOT_ENABLED_FOR_ACCOUNT, f"there is no account {quote(name)}")
            return _refuse(system, event, error)
        self._look_up(name)
        return _refuse(system, event, ApiError(ErrorCode.UNAVAILABLE, f"{UNRESOLVED} {name}"))

    def _check_grant(self, needed: BackupGrant, system: Account, event: Delivery) -> ApiCall | None:
        """Every node without the grant refuses, since it may be the one that has the stream."""
        if self._grant in (needed, "restore"):
            return None
        text = f"this needs `fleet {{ backup_grant: {needed} }}` on every JetStream node, and {self._node} lacks it"
        call = _refuse(system, event, ApiError(ErrorCode.BAD_REQUEST, text, code=_FORBIDDEN))
        return replace(call, endpoint=replace(call.endpoint, is_for_every_node=True))


def _refuse(system: Account, event: Delivery, error: ApiError) -> ApiCall:
    """Return a call that the meta leader answers with `error`."""

    def fail(request: Request) -> BackupAccounts:
        raise error

    endpoint = ApiEndpoint(ENDPOINT, "account_backup", lambda _: fail, is_system=True, is_read=True, handler=fail)
    return ApiCall(system, endpoint, (), event)
