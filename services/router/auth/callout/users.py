"""The user that a callout reply grants, and its reauthorization after a reload or an account update.

The client's credentials are not retained, so the service is not asked again. The user JWT of the reply is checked
against the new accounts instead.
"""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.router.auth.directory import AuthDirectory, JwtCredentials, User, UserKind
from natsfleet.router.auth.jwt_recheck import JwtSession, recheck_jwt_user
from natsfleet.router.auth.jwt_validation import InvalidJwtError, earliest_expiry, known_connection_types
from natsfleet.router.auth.recheck import Close, Keep, RecheckResult, ReplacePermissions, violation
from natsfleet.router.auth.result import AuthContext, Authorized, UserIdentity, effective_limits
from natsfleet.shared.config.jwt.account_claims import tagged_user_usage
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import Claims, verify_jwt
from natsfleet.shared.identity.permissions import UNLIMITED
from natsfleet.shared.identity.user_limits import parse_user_limits
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason


def build_configured_user(claims: Claims, *, jwt: str, address: str, now_ns: int) -> User:
    """Return the user of a JWT in configuration mode, where `aud` names the account.

    Raise ClaimsError for a malformed claim and InvalidJwtError if the user may not connect from here or at this time.
    """
    limits = parse_user_limits(claims.nats, version=claims.version)
    if not limits.allows_address(address):
        raise InvalidJwtError(f"Bad src Ip {address}")
    expires_ns, expiry_error = earliest_expiry(claims, limits, account_expires_s=0, now_ns=now_ns)
    return User(
        kind=UserKind.JWT,
        name=claims.subject,
        account=claims.audience,
        permissions=limits.permissions,
        connection_types=known_connection_types(limits),
        proxy_required=limits.proxy_required,
        usage=tagged_user_usage(claims.tags),
        credentials=JwtCredentials(
            jwt=jwt,
            issuer=claims.audience,
            name=claims.name,
            tags=claims.tags,
            max_payload_bytes=limits.max_payload_bytes,
            max_subscriptions=limits.max_subscriptions,
            expires_ns=expires_ns,
            expiry_error=expiry_error,
        ),
    )


def authorize_callout_user(
    user: User,
    origin: AuthContext | JwtSession,
    *,
    identity: UserIdentity,
    directory: AuthDirectory,
    sentinel_expires_ns: int | None = None,
) -> Authorized:
    """Bind a connection to the user's account, which must be in the directory. It ends when its sentinel expires."""
    credentials, account = user.credentials, directory.accounts[user.account]
    assert credentials is not None, "a JWT user must have credentials"
    # nats-server ignores these limits, so services often omit them, which reads as 0.
    credentials = replace(
        credentials,
        max_payload_bytes=credentials.max_payload_bytes or UNLIMITED,
        max_subscriptions=credentials.max_subscriptions or UNLIMITED,
        sentinel_expires_ns=sentinel_expires_ns,
    )
    expires_ns = credentials.expires_ns
    if sentinel_expires_ns is not None and (expires_ns is None or sentinel_expires_ns < expires_ns):
        credentials = replace(
            credentials, expires_ns=sentinel_expires_ns, expiry_error=errors.USER_AUTHENTICATION_EXPIRED
        )
    user = replace(user, kind=UserKind.CALLOUT, credentials=credentials)
    return Authorized(
        account=account,
        identity=identity,
        user=user,
        limits=effective_limits(account, directory, user),
        listener=origin.listener,
        connection_type=origin.connection_type,
        proxy_key=origin.proxy_key,
    )


def recheck_callout_user(
    session: JwtSession, *, identity: UserIdentity, before: AuthDirectory, after: AuthDirectory, now_ns: int
) -> RecheckResult:
    """Decide whether to keep, update or close a connection. `session.jwt` is the user JWT of the reply."""
    if not after.operator_mode:
        return _recheck_configured_user(session, identity=identity, before=before, after=after, now_ns=now_ns)
    outcome = recheck_jwt_user(session, before=before, after=after, now_ns=now_ns)
    if isinstance(outcome, ReplacePermissions) and (user := outcome.authorized.user) is not None:
        authorized = authorize_callout_user(
            user, session, identity=identity, directory=after, sentinel_expires_ns=session.sentinel_expires_ns
        )
        return ReplacePermissions(authorized=authorized)
    return outcome


def _recheck_configured_user(
    session: JwtSession, *, identity: UserIdentity, before: AuthDirectory, after: AuthDirectory, now_ns: int
) -> RecheckResult:
    account = after.accounts.get(session.account)
    if session.proxy_key and session.proxy_key not in after.trusted_proxies:
        return violation(identity, CloseReason.PROXY_NOT_TRUSTED)
    if account is None:
        return violation(identity, CloseReason.AUTHENTICATION_FAILURE)
    if account == before.accounts.get(account.name) and (
        effective_limits(account, before) == effective_limits(account, after)
    ):
        return Keep()
    try:
        claims = verify_jwt(session.jwt, "user")
        user = build_configured_user(claims, jwt=session.jwt, address=session.remote_ip, now_ns=now_ns)
    except (ClaimsError, InvalidJwtError) as error:  # its time window has just ended
        text = errors.USER_AUTHENTICATION_EXPIRED
        return Close(err_text=text, close_reason=errors.CLOSES[text], debug_text=str(error))
    return ReplacePermissions(authorized=authorize_callout_user(user, session, identity=identity, directory=after))
