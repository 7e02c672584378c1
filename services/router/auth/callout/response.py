"""Check the service's reply and decide the login.

A reply is an `authorization_response` JWT that holds a user JWT or an error. Both JWTs must name the key that was
generated for this request, so a reply cannot be replayed. The reasons are nats-server's, because services match them
in `$SYS.ACCOUNT.CLIENT.AUTH.ERR`.
"""

from __future__ import annotations

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.callout.users import authorize_callout_user, build_configured_user
from natsfleet.router.auth.directory import AuthDirectory, User
from natsfleet.router.auth.jwt_validation import (
    SECOND_NS,
    AccountExpiredError,
    AccountMissingError,
    InvalidJwtError,
    validate_user_jwt,
)
from natsfleet.router.auth.result import (
    PROXY_REQUIRED_MESSAGE,
    Authorized,
    Delegate,
    Rejected,
    UserIdentity,
    reject_auth,
)
from natsfleet.shared.config.options.accounts import AccountClaims
from natsfleet.shared.identity.errors import ClaimsError, NkeyError
from natsfleet.shared.identity.jwt_validation import Claims, get_claim, verify_jwt
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.identity.sealing import Sealer
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

_JWT_PREFIX: Final = b"eyJ"
_ANY_ACCOUNT: Final = ("*",)
_UNKNOWN_SIGNER: Final = "auth callout signing key is unknown"


class SentRequest(Struct, frozen=True, kw_only=True):
    """What a reply must match. `sealer` is set if the request was sealed."""

    login: Delegate
    user_nkey: str
    server_id: str
    sealer: Sealer | None = None


class NeedsAccount(Struct, frozen=True, kw_only=True):
    """The reply places the user in an account that is not loaded or has expired.

    Look it up and decide again; use `on_failure` if it is still needed.
    """

    account: str
    on_failure: Rejected


class _RefusalError(Exception):
    """The reply does not admit the connection."""


def decide_login(
    reply: bytes, request: SentRequest, *, directory: AuthDirectory, now_ns: int
) -> Authorized | Rejected | NeedsAccount:
    """Decide a login from the payload of the service's reply."""
    login = request.login
    try:
        jwt = _user_jwt(reply, request, directory=directory, now_ns=now_ns)
        user = _granted_user(jwt, request, directory=directory, now_ns=now_ns)
    except (_RefusalError, ClaimsError) as error:
        return refuse(login, str(error))
    except (AccountMissingError, AccountExpiredError) as error:
        cause = "account missing" if isinstance(error, AccountMissingError) else "account expired"
        target = f"no valid account {quote(error.account)} for auth callout response"
        rejected = refuse(login, f"{target} on account {quote(login.account)}: {cause}")
        return NeedsAccount(account=error.account, on_failure=rejected) if directory.has_resolver else rejected
    context = login.context
    if user.proxy_required and not context.proxy_key:
        return replace(refuse(login, PROXY_REQUIRED_MESSAGE), close_reason=CloseReason.PROXY_REQUIRED)
    if not user.allows(context.connection_type):
        return refuse(login, f"authorized user on account {quote(login.account)} not allowed to use connection type")
    assert user.credentials is not None, "a JWT user must have credentials"
    name = user.credentials.name
    identity = UserIdentity(user=name) if name else replace(login.identity, jwt_subject="")
    return authorize_callout_user(
        user, context, identity=identity, directory=directory, sentinel_expires_ns=_sentinel_expiry_ns(login)
    )


def _sentinel_expiry_ns(login: Delegate) -> int | None:
    """Return the sentinel's own `exp`. Its credentials also count the expiry of its account, which a push can renew."""
    if login.sentinel is None or login.sentinel.expires_ns is None:
        return None
    return verify_jwt(login.sentinel.jwt, "user").expires_s * SECOND_NS or None


def refuse(login: Delegate, reason: str) -> Rejected:
    """Reject a login. The reason is logged and published in the callout account, but not sent to the client."""
    reason = reason[:1].upper() + reason[1:]
    rejected = reject_auth(login.identity, proxy_key=login.context.proxy_key)
    return replace(rejected, warning=reason, event_account=login.account, event_reason=reason)


def _user_jwt(reply: bytes, request: SentRequest, *, directory: AuthDirectory, now_ns: int) -> str:
    """Open and verify the response, and return the user JWT in it."""
    account = quote(request.login.account)
    if not reply:
        raise _RefusalError(f'auth callout violation: "no reason supplied" on account {account}')
    sealer = None if reply.startswith(_JWT_PREFIX) else request.sealer
    if sealer is not None:
        try:
            reply = sealer.open(reply)
        except NkeyError as error:
            raise _RefusalError(f"error decrypting auth callout response on account {account}: {error}") from None
    response = verify_jwt(reply.decode(errors="replace"), "authorization_response")
    if problem := _find_problem(response, now_s=now_ns // SECOND_NS):
        raise _RefusalError(f"authorization response had validation errors: {problem}")
    if response.subject != request.user_nkey:
        raise _RefusalError("auth callout violation: auth callout response is not for expected user")
    if response.audience != request.server_id:
        raise _RefusalError("auth callout violation: auth callout response is not for server")
    _check_signer(response, request.login, directory)
    if text := get_claim(response.nats, "error", str):
        raise _RefusalError(f"auth callout service returned an error: {text}")
    return get_claim(response.nats, "jwt", str)


def _find_problem(response: Claims, *, now_s: int) -> str:
    jwt, error, issuer_account = (get_claim(response.nats, name, str) for name in ("jwt", "error", "issuer_account"))
    if not is_public(response.subject, KeyKind.USER):
        return "Subject must be a user public key"
    if not is_public(response.audience, KeyKind.SERVER):
        return "Audience must be a server public key"
    if not jwt and not error:
        return "Error or Jwt is required"
    if jwt and error:
        return "Only Error or Jwt can be set"
    if issuer_account and not is_public(issuer_account, KeyKind.ACCOUNT):
        return "issuer_account is not an account public key"
    return response.check_validity_period(now_s)


def _check_signer(response: Claims, login: Delegate, directory: AuthDirectory) -> None:
    """A seal does not replace this check, or a service would go on deciding logins after its key has been removed."""
    signers = [login.issuer]
    if directory.operator_mode:
        claimed = get_claim(response.nats, "issuer_account", str)
        if claimed not in ("", login.account):
            raise _RefusalError(f"auth callout response issuer account {quote(claimed)} is not the callout account")
        # A scoped key may only issue users with the permissions of its template.
        signers += (key.key for key in _callout_account(login, directory).signing_keys if not key.template)
    if response.issuer not in signers:
        raise _RefusalError(_UNKNOWN_SIGNER)


def _callout_account(login: Delegate, directory: AuthDirectory) -> AccountClaims:
    """Return the callout account's current claims, which may have changed since the request."""
    account = directory.accounts.get(login.account)
    if account is None or account.claims is None or account.claims.authorization is None:
        raise _RefusalError(f"account {quote(login.account)} no longer has an auth callout")
    return account.claims


def _granted_user(jwt: str, request: SentRequest, *, directory: AuthDirectory, now_ns: int) -> User:
    login, account = request.login, quote(request.login.account)
    claims = verify_jwt(jwt, "user")
    if problem := claims.check_validity_period(now_ns // SECOND_NS):
        raise _RefusalError(f"error validating user JWT: {problem}")
    if claims.subject != request.user_nkey:
        expected, actual = quote(request.user_nkey), quote(claims.subject)
        raise _RefusalError(f"expected authorized user of {expected} but got {actual} on account {account}")
    address = login.context.remote_ip
    try:
        if directory.operator_mode:
            _check_allowed_account(claims, login, directory)
            return validate_user_jwt(jwt, directory=directory, address=address, now_ns=now_ns)
        _check_configured_issuer(claims, login)
        user = build_configured_user(claims, jwt=jwt, address=address, now_ns=now_ns)
    except (AccountMissingError, AccountExpiredError):
        raise
    except ClaimsError as error:
        raise _RefusalError(f"error validating user JWT: {error}") from None
    except InvalidJwtError as error:
        reasons = {
            "Outside connect times": f"authorized user on account {account} outside of valid connect times",
            "Connection type not allowed": f"authorized user on account {account} using invalid connection type",
            "User JWT issuer is not known": f"user JWT issuer {quote(claims.issuer)} is not known",
        }
        raise _RefusalError(reasons.get(str(error), str(error))) from None
    if user.account not in directory.accounts:
        raise AccountMissingError(user.account)
    return user


def _check_allowed_account(claims: Claims, login: Delegate, directory: AuthDirectory) -> None:
    target = get_claim(claims.nats, "issuer_account", str) or claims.issuer
    if not is_public(target, KeyKind.ACCOUNT):
        raise ClaimsError("account_id is not an account public key")
    authorization = _callout_account(login, directory).authorization
    allowed = () if authorization is None else authorization.allowed_accounts
    if target != login.account and allowed != _ANY_ACCOUNT and target not in allowed:
        raise _RefusalError(
            f"account {quote(claims.issuer)} not permitted as valid account option for auth callout for account "
            + quote(login.account)
        )


def _check_configured_issuer(claims: Claims, login: Delegate) -> None:
    account = quote(login.account)
    if get_claim(claims.nats, "issuer_account", str):
        raise _RefusalError(f"error non operator mode account {account}: attempted to use issuer_account")
    if claims.issuer != login.issuer:
        raise _RefusalError(
            f"wrong issuer for auth callout response on account {account}, "
            f"expected {quote(login.issuer)} got {quote(claims.issuer)}"
        )
