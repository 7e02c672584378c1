"""Apply a reloaded configuration to existing connections.

New logins and the engine's rules change in one step. The connections that are affected are checked afterwards, in
batches, unless the order matters: nobody may use new imports with old rights, and a connection that is about to be
closed must not push another over a limit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from typing import Final, TypeVar, assert_never

from msgspec.structs import replace

from natsfleet.router.accounts.imports import NO_IMPORTS
from natsfleet.router.auth.directory import AuthDirectory, UserKind
from natsfleet.router.auth.recheck import SILENT_CLOSE, Close, Keep, RecheckResult, ReplacePermissions, recheck
from natsfleet.router.auth.result import Authorized, UserIdentity, effective_limits
from natsfleet.router.config.tracing import install_tracing
from natsfleet.router.connections.connect_handler import RouterConfig
from natsfleet.router.connections.info_updates import advertised_payload_bytes, encode_info_update
from natsfleet.router.connections.metadata import (
    ConnectionMetadata,
    client_from_metadata,
    decode_metadata,
    log_prefix_from_metadata,
)
from natsfleet.router.lifecycle.changes import compare_accounts, compare_configs
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.engine.limits import payload_limit, subscription_limit
from natsfleet.shared.engine.views import ConnectionView
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

_T = TypeVar("_T")
_ACCOUNT_QUERIES_MAX: Final = 256
"""With more accounts, one list of all clients is cheaper than a query for each account."""


class Reloader:
    """Performs one reload. `sample`, like `random.sample`, selects the connections to close when over the limit."""

    __slots__ = ("_after", "_before", "_changes", "_connect_handler", "_core", "_engine", "_log", "_names", "_sample")

    def __init__(
        self,
        core: RouterCore,
        config: RouterConfig,
        *,
        only_accounts: Collection[str] | None = None,
        sample: Callable[[Sequence[ConnectionView], int], Sequence[ConnectionView]],
    ) -> None:
        """Prepare to apply `config`, which may be known to differ from the current one in `only_accounts`."""
        self._sample = sample
        self._core = core
        self._engine = core.engine
        self._connect_handler = core.connect_handler
        self._log = core.log
        self._before = before = core.connect_handler.config
        self._after = config
        if only_accounts is None:
            self._names: Collection[str] = dict.fromkeys((*config.directory.accounts, *before.directory.accounts))
            self._changes = compare_configs(before, config, self._names)
        else:
            self._names, self._changes = only_accounts, compare_accounts(before, config, only_accounts)

    def apply(self) -> None:
        """Apply the configuration to new connections, and to those existing ones that cannot wait for `finish`."""
        core, before, after, changes = self._core, self._before, self._after, self._changes
        for name in filter(self._needs_installing, self._names):
            self._engine.install_account(core.numbers.number(name), after.mappings.get(name))
        self._connect_handler.config = after
        affected = {*changes.accounts, *changes.sharing, *(user.account for user in changes.users.values())}
        cids = self._engine.client_ids() if changes.is_general else self._clients_of(affected)
        is_overfull = changes.is_general and sum(self._engine.count_clients_by_router()) > after.max_connections
        first = cids
        if cids and not is_overfull:
            urgent = {*self._ends_of_imports(), *filter(self._is_over_limit, changes.accounts)}
            first = self._clients_of(urgent if changes.is_general else urgent & affected)
        self._check(first)
        # Install imports last, so that the client info they share is already up to date.
        core.imports.install(
            before=_select(before.imports, changes.imports), after=_select(after.imports, changes.imports)
        )
        traced = replace(after, traces=_select(after.traces, self._names))
        install_tracing(self._engine, core.numbers, traced, before=_select(before.traces, self._names))
        if is_overfull:
            self._close_surplus(after.max_connections)
        core.logins.unchecked |= set(cids).difference(first)

    async def finish(self) -> None:
        """Check the other connections that the changes affect. Other tasks run in between."""
        unchecked = self._core.logins.unchecked
        await for_each_batch(sorted(unchecked), lambda cids: self._check([cid for cid in cids if cid in unchecked]))
        unchecked.clear()

    def _ends_of_imports(self) -> Iterator[str]:
        """Yield the accounts whose imports have changed, and those from which they now import."""
        for name in self._changes.imports:
            imports = self._after.imports.get(name, NO_IMPORTS)
            yield name
            yield from (stream.exporter for stream in imports.streams)
            yield from (service.exporter for service in imports.services)

    def _needs_installing(self, name: str) -> bool:
        before, after = self._before, self._after
        if name not in after.directory.accounts:
            return False
        return name not in before.directory.accounts or after.mappings.get(name) is not before.mappings.get(name)

    def _is_over_limit(self, name: str) -> bool:
        """Return whether an account has been removed, or has more connections than it now allows."""
        account, count = self._after.directory.accounts.get(name), self._core.counts.everywhere(name)
        return account is None or 0 <= account.max_connections < count.clients + count.leafnodes

    def _clients_of(self, accounts: Set[str]) -> list[int]:
        numbers = set(map(self._core.numbers.number, accounts))
        if len(numbers) > _ACCOUNT_QUERIES_MAX:
            return [view.cid for view in self._engine.connections() if view.account in numbers]
        return [cid for number in sorted(numbers) for cid in self._engine.client_ids(number)]

    def _check(self, cids: Sequence[int]) -> None:
        """Bring these connections up to date, if they are open and have logged in."""
        changes = self._changes
        for view in self._engine.connections(cids) if cids else ():
            if not view.metadata:
                continue
            metadata = decode_metadata(view.metadata)
            outcome = self._recheck(metadata) if changes.affects_authorization(metadata) else Keep()
            if isinstance(outcome, ReplacePermissions):
                new = outcome.authorized
                self._update_client_info(view.cid, metadata, account=new.account.name, user=new.identity.user_id)
            elif isinstance(outcome, Keep) and metadata.account in changes.sharing:
                self._update_client_info(view.cid, metadata, account=metadata.account, user=metadata.user)
            self._apply_outcome(view, metadata, outcome)

    def _recheck(self, metadata: ConnectionMetadata) -> RecheckResult:
        before, after = self._before.directory, self._after.directory
        if metadata.user_kind in (UserKind.JWT, UserKind.CALLOUT):
            return _recheck_jwt(metadata, before=before, after=after, now_ns=self._core.logins.wall_ns())
        if metadata.user_kind is UserKind.ISSUER:
            return _recheck_token(metadata, after)
        authorized = _restore_authorization(metadata, before)
        return SILENT_CLOSE if authorized is None else recheck(authorized, after)

    def _apply_outcome(self, view: ConnectionView, metadata: ConnectionMetadata, outcome: RecheckResult) -> None:
        match outcome:
            case Keep():
                pass
            case ReplacePermissions(authorized=new):
                self._update_authorization(view.cid, metadata, new)
            case Close(err_text=text, close_reason=reason, log_text=log_text, debug_text=debug_text):
                if debug_text:
                    self._log.debug(f"{log_prefix_from_metadata(view.cid, metadata)} - {debug_text}")
                if log_text:
                    self._log.error(f"{log_prefix_from_metadata(view.cid, metadata)} - {log_text}")
                self._engine.close(view.cid, reason, text)
            case _:
                assert_never(outcome)

    def _update_client_info(self, cid: int, metadata: ConnectionMetadata, *, account: str, user: str) -> None:
        """Set or clear the client info shared with service imports."""
        if any(config.imports.get(account, NO_IMPORTS).shares for config in (self._before, self._after)):
            client = client_from_metadata(cid, metadata)
            self._engine.set_client_info(cid, self._after.client_info(client, account=account, user=user))

    def _update_authorization(self, cid: int, metadata: ConnectionMetadata, authorized: Authorized) -> None:
        self._engine.set_limits(
            cid,
            payload_max=payload_limit(authorized.limits.max_payload_bytes),
            subs_max=subscription_limit(authorized.limits.max_subscriptions),
        )
        updated = metadata.with_authorization(authorized)
        self._engine.set_metadata(cid, updated.encode())
        if advertised_payload_bytes(updated, self._after) != advertised_payload_bytes(metadata, self._before):
            info = encode_info_update(updated, cid=cid, config=self._after)
            if info is not None:
                self._engine.send_info([cid], info)
        self._connect_handler.logins.schedule_expiry(cid, authorized)
        self._connect_handler.logins.update_usage_limits(cid, authorized, started_ns=metadata.started_ns)
        permissions = self._connect_handler.permission_cache.get(authorized.permissions)
        for removed in self._engine.set_permissions(cid, permissions):
            user = metadata.user
            self._log.info(
                f'{log_prefix_from_metadata(cid, metadata)} - Removed sub {removed} for User "{user}" - not authorized'
            )

    def _close_surplus(self, limit: int) -> None:
        """Close this router's part of the clients that the node has above the limit."""
        from natsfleet.shared.process.client_counts import divide_limit  # Lazy import: rarely used.

        allowed = divide_limit(self._engine.count_clients_by_router(), limit)[self._core.router_number - 1]
        views = [view for view in self._engine.connections() if view.metadata]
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
    from natsfleet.router.auth.jwt_recheck import JwtSession, recheck_jwt_user  # Lazy import: only needed with JWTs.

    session = JwtSession(
        jwt=metadata.jwt or metadata.callout_jwt,
        subject=metadata.username,
        issuer=metadata.issuer,
        account=metadata.account,
        remote_ip=metadata.auth_ip,
        listener=metadata.listener,
        connection_type=metadata.connection_type,
        proxy_key=metadata.proxy_key,
        sentinel_expires_ns=metadata.sentinel_expires_ns,
    )
    if metadata.user_kind is UserKind.JWT:
        return recheck_jwt_user(session, before=before, after=after, now_ns=now_ns)
    from natsfleet.router.auth.callout.users import recheck_callout_user  # Lazy import: rarely used.

    identity = UserIdentity.from_label(metadata.identity)
    return recheck_callout_user(session, identity=identity, before=before, after=after, now_ns=now_ns)


def _recheck_token(metadata: ConnectionMetadata, after: AuthDirectory) -> RecheckResult:
    from natsfleet.router.auth.issuers.users import TokenSession, recheck_token_user  # Lazy import: only with issuers.

    session = TokenSession(
        claims_json=metadata.token_claims,
        key_fingerprint=metadata.token_key,
        token_type=metadata.token_type,
        expires_ns=metadata.granted_expires_ns or 0,
        lang=metadata.lang,
        listener=metadata.listener,
        connection_type=metadata.connection_type,
        proxy_key=metadata.proxy_key,
    )
    return recheck_token_user(session, name=metadata.username, account=metadata.account, after=after)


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
