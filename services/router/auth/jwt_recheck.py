"""Reauthorize a JWT user after a reload.

- Account unchanged in all that concerns this user: keep the connection.
- Permissions or limits changed: update them in place.
- User revoked: `User Authentication Revoked`.
- JWT expired: `User Authentication Expired` or `Account Authentication Expired`.
- Account deleted from the resolver: `Account Authentication Expired`.
- Signing key removed or its scope changed: close without -ERR.
- Anything else, such as an account removed from the configuration: `Authorization Violation`.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import Account, AuthDirectory, ConnectionType, ListenerKind
from natsfleet.router.auth.jwt_validation import (
    InvalidJwtError,
    JwtExpiredError,
    JwtRevokedError,
    UnknownIssuerError,
    validate_user_jwt,
)
from natsfleet.router.auth.recheck import Close, Keep, RecheckResult, ReplacePermissions, violation
from natsfleet.router.auth.result import Authorized, UserIdentity, effective_limits
from natsfleet.shared.config.options.accounts import AccountClaims
from natsfleet.shared.identity.claim_rules import is_revoked_alike
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason


class JwtSession(Struct, frozen=True, kw_only=True):
    """How a connected JWT user authenticated. `subject` is the user's public key and `issuer` the signing key."""

    jwt: str
    subject: str
    issuer: str
    account: str
    remote_ip: str
    listener: ListenerKind
    connection_type: ConnectionType
    proxy_key: str
    sentinel_expires_ns: int | None = None

    __repr__ = repr_without("jwt")


def recheck_jwt_user(session: JwtSession, *, before: AuthDirectory, after: AuthDirectory, now_ns: int) -> RecheckResult:
    """Decide whether to keep, update or close a connection under the new directory."""
    name, proxy = session.account, session.proxy_key
    identity = UserIdentity(jwt_subject=session.subject)
    if proxy and proxy not in after.trusted_proxies:
        return violation(identity, CloseReason.PROXY_NOT_TRUSTED)
    old_account, new_account = before.accounts.get(name), after.accounts.get(name)
    if new_account is None and after.has_resolver:
        text = errors.ACCOUNT_AUTHENTICATION_EXPIRED
        return Close(err_text=text, close_reason=errors.CLOSES[text], debug_text="the account was deleted")
    if new_account is None:
        return violation(identity)
    if old_account is not None and _server_limits(before) == _server_limits(after):
        is_admitted = not after.pinned or name in after.pinned
        if old_account == new_account or (is_admitted and _is_same_for_user(old_account, new_account, session.subject)):
            return Keep()
    if _scope_template(old_account, session.issuer) != _scope_template(new_account, session.issuer):
        return Close(err_text=None, close_reason=CloseReason.AUTHENTICATION_FAILURE)
    try:
        user = validate_user_jwt(session.jwt, directory=after, address=session.remote_ip, now_ns=now_ns)
    except JwtRevokedError:
        text = errors.USER_AUTHENTICATION_REVOKED
        return Close(err_text=text, close_reason=CloseReason.CREDENTIALS_REVOKED, log_text=text)
    except JwtExpiredError as error:
        return Close(err_text=error.err_text, close_reason=errors.CLOSES[error.err_text], debug_text=str(error))
    except UnknownIssuerError:
        return Close(err_text=None, close_reason=CloseReason.AUTHENTICATION_FAILURE)
    except InvalidJwtError as error:
        return violation(identity, debug_text=str(error))
    return ReplacePermissions(
        authorized=Authorized(
            account=new_account,
            identity=identity,
            user=user,
            limits=effective_limits(new_account, after, user),
            listener=session.listener,
            connection_type=session.connection_type,
            proxy_key=proxy,
        )
    )


def _is_same_for_user(old: Account, new: Account, subject: str) -> bool:
    """Return whether the accounts differ only in ways that cannot change the validation of this user's JWT."""
    if old.claims is None or new.claims is None:
        return False
    is_same = _without_unrelated(old, old.claims) == _without_unrelated(new, new.claims)
    return is_same and is_revoked_alike(old.claims.revocations, new.claims.revocations, subject)


def _without_unrelated(account: Account, claims: AccountClaims) -> Account:
    claims = replace(claims, jwt="", issued_s=0, revocations=(), activations=(), inactive_imports=())
    return replace(account, claims=claims, max_connections=0, max_leafnodes=0)


def _server_limits(directory: AuthDirectory) -> tuple[int, int]:
    return directory.max_payload_bytes, directory.max_subscriptions


def _scope_template(account: Account | None, issuer: str) -> str | None:
    """Return the scope template of a signing key, or None if the account has no such key."""
    keys = () if account is None or account.claims is None else account.claims.signing_keys
    return next((key.template for key in keys if key.key == issuer), None)
