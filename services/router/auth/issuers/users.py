"""The user that a token of an issuer logs in as, and its reauthorization after a reload.

A connection keeps the token's claims but not its signature, so a reload applies the new rules without the token.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import AuthDirectory, ConnectionType, JwtCredentials, ListenerKind, User, UserKind
from natsfleet.router.auth.issuers.keys import UnknownKeyError
from natsfleet.router.auth.issuers.rules import fill_permissions, find_rule
from natsfleet.router.auth.issuers.tokens import (
    Claims,
    TokenError,
    accepts_type,
    check_audience,
    check_header,
    check_times,
    find_issuer,
    parse_token,
    read_type,
    read_user_name,
    show,
)
from natsfleet.router.auth.recheck import SILENT_CLOSE, Close, RecheckResult, ReplacePermissions, violation
from natsfleet.router.auth.result import (
    PROXY_REQUIRED_MESSAGE,
    AuthContext,
    Authorized,
    AwaitKeys,
    Rejected,
    UserIdentity,
    effective_limits,
    reject_auth,
    reject_token,
)
from natsfleet.shared.config.options.issuers import IssuerOptions
from natsfleet.shared.identity.permissions import UNLIMITED
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.untrusted_json import parse_json

_NATS_PY: Final = "python3"
"""The `lang` of nats-py. After the error for an expiry it stays closed, and without an error it reconnects."""


class TokenSession(Struct, frozen=True, kw_only=True):
    """How a connection logged in with a token. `claims_json` holds the verified claims."""

    claims_json: bytes
    key_fingerprint: str
    token_type: str
    expires_ns: int
    lang: str
    listener: ListenerKind
    connection_type: ConnectionType
    proxy_key: str


def check_token(
    connect_options: ConnectOptions, *, context: AuthContext, directory: AuthDirectory
) -> Authorized | Rejected | AwaitKeys:
    """Decide the login of a token. Raise TokenError if it does not name one of the issuers."""
    token = parse_token(connect_options.issued_token)
    issuer = find_issuer(token.claims, directory.issuers)
    identity = UserIdentity(token=True)
    if directory.listeners[context.listener].proxy_required and not context.proxy_key:
        return reject_auth(identity, reason=CloseReason.PROXY_REQUIRED, debug_texts=(PROXY_REQUIRED_MESSAGE,))
    try:
        # These come before the signature, so that an old token with a withdrawn key causes no fetch.
        check_header(token, issuer)
        check_audience(token.claims, issuer)
        expires_ns = check_times(token.claims, now_ns=context.now_ns)
        assert context.issuer_keys is not None, "a server with issuers has their keys"
        key_fingerprint = context.issuer_keys(issuer.url).verify(token)
        identity = UserIdentity(user=read_user_name(token.claims, issuer))
        session = TokenSession(
            claims_json=token.claims_json,
            key_fingerprint=key_fingerprint,
            token_type=read_type(token),
            expires_ns=expires_ns,
            lang=connect_options.lang,
            listener=context.listener,
            connection_type=context.connection_type,
            proxy_key=context.proxy_key,
        )
        return _authorize(session, token.claims, issuer, identity=identity, directory=directory)
    except TokenError as error:
        rejected = reject_token(reject_auth(identity, proxy_key=context.proxy_key), str(error))
        if isinstance(error, UnknownKeyError):
            return AwaitKeys(issuer=issuer.url, key_id=token.key_id, address=context.remote_ip, on_failure=rejected)
        return rejected


def recheck_token_user(session: TokenSession, *, name: str, account: str, after: AuthDirectory) -> RecheckResult:
    """Apply the new rules. A client that they give another name or account is closed without -ERR, and logs in again."""
    identity, claims, policy = (
        UserIdentity(user=name),
        parse_json(session.claims_json),
        after.listeners[session.listener],
    )
    if session.proxy_key and session.proxy_key not in after.trusted_proxies:
        return violation(identity, CloseReason.PROXY_NOT_TRUSTED)
    if policy.proxy_required and not session.proxy_key:
        return violation(identity, CloseReason.PROXY_REQUIRED, debug_text=PROXY_REQUIRED_MESSAGE)
    try:
        issuer = find_issuer(claims, after.issuers)
        if not accepts_type(issuer, session.token_type):
            raise TokenError(f"the token's type {show(session.token_type)} is no longer accepted")
        check_audience(claims, issuer)
        authorized = _authorize(session, claims, issuer, identity=identity, directory=after)
        is_same_user = read_user_name(claims, issuer) == name and authorized.account.name == account
    except TokenError as error:
        return Close(
            err_text=errors.AUTHORIZATION_VIOLATION,
            close_reason=CloseReason.AUTHENTICATION_FAILURE,
            log_text=f"{identity.auth_error_message} - {error}",
        )
    return ReplacePermissions(authorized=authorized) if is_same_user else SILENT_CLOSE


def _authorize(
    session: TokenSession, claims: Claims, issuer: IssuerOptions, *, identity: UserIdentity, directory: AuthDirectory
) -> Authorized:
    rule = find_rule(claims, issuer, session.connection_type)
    account = directory.accounts[rule.account]
    credentials = JwtCredentials(
        jwt="",
        issuer=issuer.url,
        claims_json=session.claims_json,
        key_fingerprint=session.key_fingerprint,
        token_type=session.token_type,
        max_payload_bytes=UNLIMITED,
        max_subscriptions=UNLIMITED,
        expires_ns=session.expires_ns,
        expiry_error="" if session.lang == _NATS_PY else errors.USER_AUTHENTICATION_EXPIRED,
    )
    user = User(
        kind=UserKind.ISSUER,
        name=identity.user,
        account=account.name,
        permissions=fill_permissions(rule.permissions, claims),
        credentials=credentials,
    )
    return Authorized(
        account=account,
        identity=identity,
        user=user,
        limits=effective_limits(account, directory),
        listener=session.listener,
        connection_type=session.connection_type,
        proxy_key=session.proxy_key,
        issuer=issuer.url,
    )
