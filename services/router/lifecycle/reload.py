"""Apply a reloaded configuration to existing connections."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TypeVar, assert_never

from msgspec.structs import replace

from services.router.accounts.import_installer import ImportInstaller
from services.router.accounts.imports import NO_IMPORTS
from services.router.accounts.permissions import PermissionCache
from services.router.auth.authenticate import effective_limits
from services.router.auth.directory import AuthDirectory, ListenerKind, User, UserKind
from services.router.auth.recheck import Close, Keep, RecheckResult, ReplacePermissions, recheck
from services.router.auth.result import Authorized, UserIdentity
from services.router.config.tracing import install_tracing
from services.router.connections.connect_handler import ConnectHandler, RouterConfig
from services.router.connections.metadata import (
    ConnectionMetadata,
    client_from_metadata,
    decode_metadata,
    log_prefix_from_metadata,
)
from services.shared.accounts.registry import AccountNumbers
from services.shared.engine.limits import payload_limit, subscription_limit
from services.shared.engine.native import CompiledPermissions, ForwardingEngine
from services.shared.engine.rules import compile_permissions
from services.shared.engine.views import ConnectionView
from services.shared.telemetry.log import Logger
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason

_T = TypeVar("_T")


class Reloader:
    """Performs one reload. `sample`, like `random.sample`, selects the connections to close when over the limit."""

    __slots__ = (
        "_before",
        "_connect_handler",
        "_engine",
        "_imports",
        "_log",
        "_numbers",
        "_permission_cache",
        "_sample",
    )

    def __init__(
        self,
        *,
        engine: ForwardingEngine,
        imports: ImportInstaller,
        connect_handler: ConnectHandler,
        numbers: AccountNumbers,
        sample: Callable[[Sequence[ConnectionView], int], Sequence[ConnectionView]],
        log: Logger,
    ) -> None:
        self._sample = sample
        self._engine = engine
        self._imports = imports
        self._connect_handler = connect_handler
        self._numbers = numbers
        self._log = log
        self._before = connect_handler.config
        self._permission_cache: PermissionCache[CompiledPermissions] = PermissionCache(compile_permissions)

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
        self._connect_handler.replace_config(config, self._permission_cache)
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
        if metadata.user_kind is UserKind.JWT:
            # Lazy import: only needed in operator mode.
            from services.router.auth.jwt_recheck import JwtSession, recheck_jwt_user

            session = JwtSession(
                jwt=metadata.jwt,
                subject=metadata.username,
                issuer=metadata.issuer,
                account=metadata.account,
                remote_ip=metadata.auth_ip,
                listener=metadata.listener,
                connection_type=metadata.connection_type,
                proxy_key=metadata.proxy_key,
            )
            jwt_outcome = recheck_jwt_user(
                session, before=before, after=after, now_ns=self._connect_handler.logins.wall_ns()
            )
            if not isinstance(jwt_outcome, Close):
                self._update_client_info(view.cid, metadata, account=metadata.account, user=metadata.username)
            return self._apply_outcome(view, metadata, jwt_outcome)
        if metadata.user_kind is UserKind.CALLOUT:
            from services.router.lifecycle.callout_clients import recheck_callout_client  # Lazy import: rarely used.

            now_ns = self._connect_handler.logins.wall_ns()
            callout_outcome = recheck_callout_client(metadata, before=before, after=after, now_ns=now_ns)
            if not isinstance(callout_outcome, Close):
                self._update_client_info(view.cid, metadata, account=metadata.account, user=metadata.user)
            return self._apply_outcome(view, metadata, callout_outcome)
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
        for removed in self._engine.set_permissions(cid, self._permission_cache.get(authorized.permissions)):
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


def _restore_authorization(metadata: ConnectionMetadata, directory: AuthDirectory) -> Authorized | None:
    """Rebuild a connection's authorization from its metadata and the old directory.

    Return None if its account or user is missing.
    """
    account = directory.accounts.get(metadata.account)
    if account is None:
        return None
    listener = metadata.listener
    user: User | None = None
    if metadata.user_kind is not None:
        user = _find_user(metadata.user_kind, metadata.username, directory, listener)
        if user is None:
            return None
    kind, _, name = metadata.identity.partition(":")
    identity = UserIdentity(
        nkey=name if kind == "nkey" else "", user=name if kind == "user" else "", token=kind == "token"
    )
    return Authorized(
        account=account,
        identity=identity,
        user=user,
        limits=effective_limits(account, directory),
        listener=listener,
        connection_type=metadata.connection_type,
        proxy_key=metadata.proxy_key,
    )


def _find_user(kind: UserKind, name: str, directory: AuthDirectory, listener: ListenerKind) -> User | None:
    match kind:
        case UserKind.PASSWORD:
            return directory.users.get(name)
        case UserKind.NKEY:
            return directory.nkeys.get(name)
        case UserKind.SINGLE | UserKind.TOKEN:
            return directory.listeners[listener].single
        case UserKind.JWT | UserKind.CALLOUT:
            return None
        case _:
            assert_never(kind)
