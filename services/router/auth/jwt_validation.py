"""User JWT validation.

A JWT is valid if a key of a known account signed it and it is neither expired nor revoked. The nonce signature and
connection type are checked in `authenticate`. Permissions and limits derive from the JWT, so a reload can revalidate
it.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo

import msgspec

from natsfleet.router.auth.directory import Account, AuthDirectory, ConnectionType, JwtCredentials, User, UserKind
from natsfleet.router.auth.user_template import expand_template
from natsfleet.shared.config.jwt.account_claims import tagged_user_usage
from natsfleet.shared.config.options.accounts import AccountClaims
from natsfleet.shared.identity import claim_rules
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import Claims, get_claim, verify_jwt
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.identity.user_limits import UserLimits, has_user_limits, parse_user_limits
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json, parse_json

CACHE_BYTES_MAX: Final = 16 << 20
"""About 16,000 typical users."""
ENTRY_OVERHEAD_BYTES: Final = 200


class VerifiedJwts:
    """An LRU cache of encoded claims, by the SHA-256 digest of the token.

    Verification depends on the token alone. Everything that can change (trust, expiry, revocation, limits) is checked
    by the caller on every login.
    """

    __slots__ = ("_bytes_free", "_claims")

    def __init__(self, *, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._claims: OrderedDict[bytes, bytes] = OrderedDict()
        self._bytes_free = bytes_max

    def verify(self, token: str) -> Claims:
        """Return the claims of a user JWT. Raise ClaimsError for a bad format, signature or type."""
        digest = hashlib.sha256(token.encode(errors="surrogatepass")).digest()
        if (encoded := self._claims.get(digest)) is not None:
            self._claims.move_to_end(digest)
            with suppress(InvalidJsonError):  # An unknown claim can hold a number that msgspec does not read.
                return decode_json(encoded, Claims)
        claims = verify_jwt(token, "user")
        if encoded is None:
            self._add(digest, msgspec.json.encode(claims))
        return claims

    def _add(self, digest: bytes, encoded: bytes) -> None:
        self._claims[digest] = encoded
        self._bytes_free -= len(encoded) + ENTRY_OVERHEAD_BYTES
        while self._bytes_free < 0:
            self._bytes_free += len(self._claims.popitem(last=False)[1]) + ENTRY_OVERHEAD_BYTES


SECOND_NS: Final = 1_000_000_000

_verified: Final = VerifiedJwts()


def window_end_ns(limits: UserLimits, *, now_ns: int) -> int | None:
    """Return the latest end of the open windows, or None if none is open. The time zone defaults to the server's."""
    zone = ZoneInfo(limits.times_location) if limits.times_location else None
    now = datetime.fromtimestamp(now_ns / SECOND_NS, tz=zone)
    midnight = now.replace(hour=0, minute=0, second=0, microsecond=0)
    ends_ns = []
    for window in limits.times:
        start, end = (midnight + timedelta(seconds=second) for second in (window.start_s, window.end_s))
        if start > end:  # spans midnight
            if now < end:
                start -= timedelta(days=1)
            else:
                end += timedelta(days=1)
        if start < now < end:
            ends_ns.append(int(end.timestamp()) * SECOND_NS)
    return max(ends_ns, default=None)


class InvalidJwtError(ValueError):
    """The user JWT was rejected. The message is logged at debug level."""


class AccountMissingError(InvalidJwtError):
    """The issuing account is not loaded on this server."""

    def __init__(self, account: str) -> None:
        super().__init__("Account JWT lookup error: account missing")
        self.account = account


class JwtRevokedError(InvalidJwtError):
    """The account has revoked the user JWT."""


class JwtExpiredError(InvalidJwtError):
    """The JWT is outside its validity period. Connected clients receive `err_text`."""

    def __init__(self, text: str, *, err_text: str) -> None:
        super().__init__(text)
        self.err_text = err_text


class AccountExpiredError(JwtExpiredError):
    """The loaded account JWT or its operator's has expired. The resolver may have a newer account JWT."""

    def __init__(self, account: str, *, kind: str = "Account") -> None:
        super().__init__(f"{kind} JWT has expired", err_text=errors.ACCOUNT_AUTHENTICATION_EXPIRED)
        self.account = account


class UnknownIssuerError(InvalidJwtError):
    """The issuer is not a signing key of the account, or the JWT conflicts with the key's scope."""


def validate_user_jwt(jwt: str, *, directory: AuthDirectory, address: str, now_ns: int) -> User:
    """Validate a user JWT and return its user. Raise InvalidJwtError on failure."""
    now_s = now_ns // SECOND_NS
    try:
        claims = _verified.verify(jwt)
        if not is_public(claims.subject, KeyKind.USER):
            raise InvalidJwtError("User JWT subject is not a user public key")
        if problem := claims.check_validity_period(now_s):
            raise JwtExpiredError(f"User JWT no longer valid: {problem}", err_text=errors.USER_AUTHENTICATION_EXPIRED)
        account = _issuer_account(claims, directory)
        account_claims = account.claims
        assert account_claims is not None, "accounts of trusted operators have claims"
        limits = _resolve_limits(claims, account_claims, account=account)
        if account_claims.expires_s and now_s > account_claims.expires_s:
            raise AccountExpiredError(account.name)
        if account_claims.operator_expires_s and now_s > account_claims.operator_expires_s:
            raise AccountExpiredError(account.name, kind="Operator")
        if account_claims.operator_starts_s > now_s:
            raise InvalidJwtError("Operator JWT is not yet valid")
        if account_claims.not_before_s > now_s:
            raise InvalidJwtError("Account JWT is not yet valid")
        if limits.bearer and account_claims.disallow_bearer:
            raise InvalidJwtError("Account does not allow bearer tokens")
        if claim_rules.is_revoked(account_claims.revocations, claims.subject, issued_s=claims.issued_s):
            raise JwtRevokedError("User authentication revoked")
        if not limits.allows_address(address):
            raise InvalidJwtError(f"Bad src Ip {address}")
        expires_ns, text = earliest_expiry(claims, limits, account_expires_s=account_claims.logins_end_s, now_ns=now_ns)
        return User(
            kind=UserKind.JWT,
            name=claims.subject,
            account=account.name,
            permissions=limits.permissions or account_claims.permissions,
            connection_types=known_connection_types(limits),
            proxy_required=limits.proxy_required,
            usage=tagged_user_usage(claims.tags),
            credentials=JwtCredentials(
                jwt=jwt,
                issuer=claims.issuer,
                name=claims.name,
                tags=claims.tags,
                bearer=limits.bearer,
                max_payload_bytes=limits.max_payload_bytes,
                max_subscriptions=limits.max_subscriptions,
                expires_ns=expires_ns,
                expiry_error=text,
            ),
        )
    except ClaimsError as error:
        raise InvalidJwtError(f"User JWT is not valid: {error}") from None


def _issuer_account(claims: Claims, directory: AuthDirectory) -> Account:
    name = get_claim(claims.nats, "issuer_account", str) or claims.issuer
    if name != claims.issuer and not is_public(name, KeyKind.ACCOUNT):
        raise ClaimsError("account_id is not an account public key")
    if directory.pinned and name not in directory.pinned:
        raise InvalidJwtError(f"Account {name} not listed as operator pinned account")
    account = directory.accounts.get(name)
    if account is None or account.claims is None:
        raise AccountMissingError(name)
    return account


def _resolve_limits(claims: Claims, account_claims: AccountClaims, *, account: Account) -> UserLimits:
    """Return the user's permissions and limits, from the JWT or from the template of a scoped signing key."""
    if claims.issuer == account.name and not account_claims.strict:
        return parse_user_limits(claims.nats, version=claims.version)
    signer = next((key for key in account_claims.signing_keys if key.key == claims.issuer), None)
    if signer is None:
        raise UnknownIssuerError("User JWT issuer is not known")
    if not signer.template:
        return parse_user_limits(claims.nats, version=claims.version)
    if has_user_limits(claims.nats):
        raise UnknownIssuerError("User JWT is not valid: scoped users require no permissions or limits set")
    template: dict[str, Any] = parse_json(signer.template.encode())
    return parse_user_limits(expand_template(template, claims, account=account), version=claims.version)


def known_connection_types(limits: UserLimits) -> frozenset[ConnectionType]:
    """Return the recognized connection types. Reject a JWT that lists only unknown ones."""
    known = frozenset(ConnectionType[name] for name in limits.connection_types if name in ConnectionType.__members__)
    if limits.connection_types and not known:
        raise InvalidJwtError("Connection type not allowed")
    return known


def earliest_expiry(
    claims: Claims, limits: UserLimits, *, account_expires_s: int, now_ns: int
) -> tuple[int | None, str]:
    """Return the earliest expiry time and the error to send when it is reached."""
    expiries = [(claims.expires_s * SECOND_NS, errors.USER_AUTHENTICATION_EXPIRED)] if claims.expires_s else []
    if account_expires_s:
        expiries.append((account_expires_s * SECOND_NS, errors.ACCOUNT_AUTHENTICATION_EXPIRED))
    if limits.times:
        end_ns = window_end_ns(limits, now_ns=now_ns)
        if end_ns is None:
            raise InvalidJwtError("Outside connect times")
        expiries.append((end_ns, errors.USER_AUTHENTICATION_EXPIRED))
    return min(expiries) if expiries else (None, "")
