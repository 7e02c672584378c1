"""Apply a reloaded configuration to existing connections."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TypeVar, assert_never

from msgspec.structs import replace

from services.router.accounts.imports import NO_IMPORTS
from services.router.auth.authenticate import effective_limits
from services.router.auth.directory import AuthDirectory, UserKind
from services.router.auth.recheck import Close, Keep, RecheckResult, ReplacePermissions, recheck
from services.router.auth.result import Authorized, UserIdentity
from services.router.config.tracing import install_tracing
from services.router.connections.connect_handler import RouterConfig
from services.router.connections.metadata import (
    ConnectionMetadata,
    client_from_metadata,
    decode_metadata,
    log_prefix_from_metadata,
)
from services.router.lifecycle.core import RouterCore
from services.shared.engine.limits import payload_limit, subscription_limit
from services.shared.engine.views import ConnectionView
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason

_T = TypeVar("_T")


class Reloader:
    """Performs one reload. `sample`, like `random.sample`, selects the connections to close when over the limit."""

    __slots__ = ("_before", "_connect_handler", "_engine", "_imports", "_log", "_numbers", "_sample")

    def __init__(
        self, core: RouterCore, *, sample: Callable[[Sequence[ConnectionView], int], Sequence[ConnectionView]]
    ) -> None:
        self._sample = sample
        self._engine = core.engine
        self._imports = core.imports
        self._connect_handler = core.connect_handler
        self._numbers = core.numbers
        self._log = core.log
        self._before = core.connect_handler.config

    def apply(self, config: RouterConfig) -> None:
        """Apply `config` to new and existing connections."""
        old, accounts = self._before, config.directory.accounts
        is_general = replace(old.directory, accounts=accounts) != config.directory
        is_general |= old.max_connections != config.max_connections
        self._apply(config, dict.fromkeys((*accounts, *old.directory.accounts)), recheck_all=is_general)

    def apply_to_accounts(self, config: RouterConfig, names: Collection[str]) -> None:
        """Apply a `config` that differs from the current one only in these accounts."""
        self._apply(config, names, recheck_all=False)

    def _apply(self, config: RouterConfig, names: Collection[str], *, recheck_all: bool) -> None:
        before = self._before
        for name in names:
            if name in config.directory.accounts:
                self._engine.install_account(self._numbers.number(name), config.mappings.get(name))
        self._connect_handler.replace_config(config)
        cids = None if recheck_all else self._affected_clients(config, names)
        views = [view for view in self._engine.connections(cids) if view.metadata]
        remaining = [view for view in views if self._recheck(view, before=before.directory, after=config.directory)]
        # Install imports last, so that the client info they share is already up to date.
        self._imports.install(before=_select(before.imports, names), after=_select(config.imports, names))
        traced = replace(config, traces=_select(config.traces, names))
        install_tracing(self._engine, self._numbers, traced, before=_select(before.traces, names))
        self._close_surplus(remaining, config.max_connections)

    def _affected_clients(self, config: RouterConfig, names: Iterable[str]) -> Sequence[int]:
        """Return the IDs of the clients in those of the accounts that changed. A new account has none."""
        old, new = self._before, config
        old_accounts, new_accounts = old.directory.accounts, new.directory.accounts
        changed = [
            name
            for name in names
            if name in old_accounts
            and (old_accounts[name] != new_accounts.get(name) or old.imports.get(name) != new.imports.get(name))
        ]
        return [cid for name in changed for cid in self._engine.client_ids(self._numbers.number(name))]

    def _recheck(self, view: ConnectionView, *, before: AuthDirectory, after: AuthDirectory) -> bool:
        """Reauthorize one connection. Return False if it was closed."""
        metadata = decode_metadata(view.metadata)
        if metadata.user_kind in (UserKind.JWT, UserKind.CALLOUT):
            now_ns = self._connect_handler.logins.wall_ns()
            outcome = _recheck_jwt(metadata, before=before, after=after, now_ns=now_ns)
            if not isinstance(outcome, Close):
                self._update_client_info(view.cid, metadata, account=metadata.account, user=metadata.user)
            return self._apply_outcome(view, metadata, outcome)
        authorized = _restore_authorization(metadata, before)
        if authorized is None:
            self._engine.close(view.cid, CloseReason.CLIENT_CLOSED)
            return False
        outcome = recheck(authorized, after)
        if not isinstance(outcome, Close):
            current = outcome.authorized if isinstance(outcome, ReplacePermissions) else authorized
            self._update_client_info(view.cid, metadata, account=current.account.name, user=current.identity.user_id)
        return self._apply_outcome(view, metadata, outcome)

    def _apply_outcome(self, view: ConnectionView, metadata: ConnectionMetadata, outcome: RecheckResult) -> bool:
        """Apply a recheck result. Return False if the connection was closed."""
        match outcome:
            case Keep():
                return True
            case ReplacePermissions(authorized=new):
                self._update_authorization(view.cid, metadata, new)
                return True
            case Close(err_text=text, close_reason=reason, log_text=log_text, debug_text=debug_text):
                if debug_text:
                    self._log.debug(f"{log_prefix_from_metadata(view.cid, metadata)} - {debug_text}")
                if log_text:
                    self._log.error(f"{log_prefix_from_metadata(view.cid, metadata)} - {log_text}")
                self._engine.close(view.cid, reason, text)
                return False
            case _:
                assert_never(outcome)

    def _update_client_info(self, cid: int, metadata: ConnectionMetadata, *, account: str, user: str) -> None:
        """Set or clear the client info shared with service imports."""
        shared = [
            config.imports.get(account, NO_IMPORTS).shares for config in (self._before, self._connect_handler.config)
        ]
        if any(shared):
            self._engine.set_client_info(
                cid,
                self._connect_handler.config.client_info(
                    client_from_metadata(cid, metadata), account=account, user=user
                ),
            )

    def _update_authorization(self, cid: int, metadata: ConnectionMetadata, authorized: Authorized) -> None:
        self._engine.set_limits(
            cid,
            payload_max=payload_limit(authorized.limits.max_payload_bytes),
            subs_max=subscription_limit(authorized.limits.max_subscriptions),
        )
        self._engine.set_metadata(cid, metadata.with_authorization(authorized).encode())
        self._connect_handler.logins.schedule_expiry(cid, authorized)
        self._connect_handler.logins.update_usage_limits(cid, authorized, started_ns=metadata.started_ns)
        permissions = self._connect_handler.permission_cache.get(authorized.permissions)
        for removed in self._engine.set_permissions(cid, permissions):
            user = metadata.user
            self._log.info(
                f'{log_prefix_from_metadata(cid, metadata)} - Removed sub {removed} for User "{user}" - not authorized'
            )

    def _close_surplus(self, views: list[ConnectionView], allowed: int) -> None:
        surplus = len(views) - allowed
        if surplus <= 0:
            return
        for view in self._sample(views, surplus):
            self._engine.close(view.cid, CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED, errors.MAXIMUM_CONNECTIONS_EXCEEDED)
        self._log.info(f"Closed {surplus} connections to fall within max_connections")


def _select(by_account: Mapping[str, _T], names: Iterable[str]) -> dict[str, _T]:
    return {name: by_account[name] for name in names if name in by_account}


def _recheck_jwt(
    metadata: ConnectionMetadata, *, before: AuthDirectory, after: AuthDirectory, now_ns: int
) -> RecheckResult:
    """Reauthorize a client by its own user JWT, or by the one that an auth callout service issued."""
    from services.router.auth.jwt_recheck import JwtSession, recheck_jwt_user  # Lazy import: only needed with JWTs.

    session = JwtSession(
        jwt=metadata.jwt or metadata.callout_jwt,
        subject=metadata.username,
        issuer=metadata.issuer,
        account=metadata.account,
        remote_ip=metadata.auth_ip,
        listener=metadata.listener,
        connection_type=metadata.connection_type,
        proxy_key=metadata.proxy_key,
    )
    if metadata.user_kind is UserKind.JWT:
        return recheck_jwt_user(session, before=before, after=after, now_ns=now_ns)
    from services.router.auth.callout.users import recheck_callout_user  # Lazy import: rarely used.

    identity = UserIdentity.from_label(metadata.identity)
    return recheck_callout_user(session, identity=identity, before=before, after=after, now_ns=now_ns)


def _restore_authorization(metadata: ConnectionMetadata, directory: AuthDirectory) -> Authorized | None:
    """Rebuild a connection's authorization from its metadata and the old directory.

    Return None if its account or user is missing.
    """
    account, user = directory.accounts.get(metadata.account), metadata.configured_user(directory)
    if account is None or (user is None and metadata.user_kind is not None):
        return None
    return Authorized(
        account=account,
        identity=UserIdentity.from_label(metadata.identity),
        user=user,
        limits=effective_limits(account, directory),
        listener=metadata.listener,
        connection_type=metadata.connection_type,
        proxy_key=metadata.proxy_key,
    )
