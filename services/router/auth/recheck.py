"""Reauthorize an existing connection after a config reload.

- User unchanged: keep the connection.
- Permissions or limits changed: update them in place.
- Password, key, token or connection type changed: `Authorization Violation`.
- User removed or moved to another account: close without -ERR.
- Proxy no longer trusted: `Authorization Violation`, regardless of other changes.
- Authentication newly required: `Authorization Violation`, unless a no_auth_user applies.

Client credentials are not retained, so any change to a stored secret counts, even a new hash of the same password. The
caller enforces lowered connection limits.
"""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import AuthDirectory, ListenerPolicy, User, UserKind
from natsfleet.router.auth.result import PROXY_REQUIRED_MESSAGE, Authorized, UserIdentity, effective_limits
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason


class Keep(Struct, frozen=True, kw_only=True):
    """Keep the connection unchanged."""


class ReplacePermissions(Struct, frozen=True, kw_only=True):
    """Keep the connection and apply the permissions and limits of `authorized`."""

    authorized: Authorized


class Close(Struct, frozen=True, kw_only=True):
    """Close the connection. No -ERR is sent if `err_text` is None, and empty log messages are skipped."""

    err_text: str | None
    close_reason: CloseReason
    log_text: str = ""
    debug_text: str = ""


RecheckResult: TypeAlias = Keep | ReplacePermissions | Close

SILENT_CLOSE = Close(err_text=None, close_reason=CloseReason.CLIENT_CLOSED)


def recheck(before: Authorized, after: AuthDirectory) -> RecheckResult:
    """Decide whether to keep, update or close a connection under the new directory."""
    policy = after.listeners.get(before.listener)
    if policy is None:
        return SILENT_CLOSE
    policy = policy.for_connection(before.connection_type)
    if before.proxy_key and before.proxy_key not in after.trusted_proxies:
        return violation(before.identity, CloseReason.PROXY_NOT_TRUSTED)
    user = before.user
    if user is None:
        return _recheck_anonymous(before, after=after, policy=policy)
    match user.kind:
        case UserKind.TOKEN:
            return _recheck_token(before, user=user, after=after, policy=policy)
        case UserKind.NKEY:
            new_user = after.nkeys.get(user.name)
        case UserKind.JWT | UserKind.CALLOUT | UserKind.ISSUER:
            raise TypeError("use recheck_jwt_user() for JWT users")
        case UserKind.PASSWORD | UserKind.SINGLE:
            new_user = after.users.get(user.name) or _single_named(user.name, policy)
    if new_user is None or new_user.account != user.account:
        return SILENT_CLOSE
    if new_user.secret != user.secret or not new_user.allows(before.connection_type):
        return violation(before.identity)
    return _keep_user(before, new_user=new_user, after=after)


def _recheck_anonymous(before: Authorized, *, after: AuthDirectory, policy: ListenerPolicy) -> RecheckResult:
    if not policy.auth_required:
        return _rebind(before, user=None, after=after)
    claimed = before.identity.nkey or before.identity.user
    if claimed:
        # The client named a user while authentication was off, and its credentials were not retained.
        known = claimed in after.users or claimed in after.nkeys
        return violation(before.identity) if known else SILENT_CLOSE
    no_auth_user = after.users.get(policy.no_auth_user) or after.nkeys.get(policy.no_auth_user)
    if no_auth_user is None or before.identity.token or not no_auth_user.allows(before.connection_type):
        return violation(before.identity)
    if no_auth_user.account != GLOBAL_ACCOUNT or (no_auth_user.proxy_required and not before.proxy_key):
        return violation(before.identity)
    return _rebind(before, user=no_auth_user, after=after)


def _recheck_token(before: Authorized, *, user: User, after: AuthDirectory, policy: ListenerPolicy) -> RecheckResult:
    if not policy.auth_required:
        return _rebind(before, user=None, after=after)
    single = policy.single
    if single is None or single.kind is not UserKind.TOKEN or single.secret != user.secret:
        return violation(before.identity)
    return _keep_user(before, new_user=single, after=after)


def _keep_user(before: Authorized, *, new_user: User, after: AuthDirectory) -> RecheckResult:
    if new_user.proxy_required and not before.proxy_key:
        return violation(before.identity, CloseReason.PROXY_REQUIRED, debug_text=PROXY_REQUIRED_MESSAGE)
    return _rebind(before, user=new_user, after=after)


def _single_named(name: str, policy: ListenerPolicy) -> User | None:
    single = policy.single
    return single if single is not None and single.kind is UserKind.SINGLE and single.name == name else None


def _rebind(before: Authorized, *, user: User | None, after: AuthDirectory) -> RecheckResult:
    account = after.accounts[user.account if user else GLOBAL_ACCOUNT]
    identity = before.identity
    if before.user is None and user is not None:
        identity = UserIdentity(nkey=user.name) if user.kind is UserKind.NKEY else UserIdentity(user=user.name)
    limits = effective_limits(account, after)
    authorized = replace(before, account=account, identity=identity, user=user, limits=limits)
    return Keep() if authorized == before else ReplacePermissions(authorized=authorized)


def violation(
    identity: UserIdentity, reason: CloseReason = CloseReason.AUTHENTICATION_FAILURE, *, debug_text: str = ""
) -> Close:
    """Close a connection with `Authorization Violation`."""
    return Close(
        err_text=errors.AUTHORIZATION_VIOLATION,
        close_reason=reason,
        log_text=identity.auth_error_message,
        debug_text=debug_text,
    )
