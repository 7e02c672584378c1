"""Users who come with a JWT: whether it holds here and now, and as whom they may connect (reference: security 1.9, 3.8).

Promise: `claimed_user` answers only for a JWT that a key of a known account has signed and that nothing has ended. The
proof that the client owns it, and how the client came, are judged by `decision`. What a connection may do later follows
from the same JWT, so that a reload can judge it again.
"""

from __future__ import annotations

import json
from typing import Any, Final

from msgspec import Struct

from services.router.admission.directory import Account, ConnectionType, Directory, User, UserKind
from services.router.admission.user_template import expand
from services.shared.config.options.accounts import AccountClaims
from services.shared.identity.claims import Claims, member, read_claims
from services.shared.identity.errors import ClaimsError
from services.shared.identity.nkeys import KeyKind, is_public
from services.shared.identity.user_rights import UserRights, has_rights, read_rights
from services.shared.telemetry.redaction import repr_without
from services.shared.wire import errors

SECOND_NS: Final = 1_000_000_000
EVERYBODY: Final = "*"


class Unproven(ValueError):
    """The JWT lets nobody in. The text says why, for the log at debug level."""


class AccountMissing(Unproven):
    """Its account is not in force here."""

    def __init__(self, account: str) -> None:
        super().__init__("Account JWT lookup error: account missing")
        self.account = account


class Revoked(Unproven):
    """The account has taken it back."""


class Expired(Unproven):
    """It held until a while ago. Whoever came in by then is told `err_text`."""

    def __init__(self, text: str, *, err_text: str) -> None:
        super().__init__(text)
        self.err_text = err_text


class AccountExpired(Expired):
    """What is in force of its account has run out. There may be another JWT."""

    def __init__(self, account: str) -> None:
        super().__init__("Account JWT has expired", err_text=errors.ACCOUNT_AUTHENTICATION_EXPIRED)
        self.account = account


class Disowned(Unproven):
    """The account does not know who signed it, or says something else now of that key."""


class Credentials(Struct, frozen=True, kw_only=True):
    """What a JWT says of a connection beyond what users of a file have. `issuer` is the key that signed it.

    `ends_ns` is the wall-clock time at which the connection ends with `end_text`; None is never.
    """

    jwt: str
    issuer: str
    name: str = ""
    tags: tuple[str, ...] = ()
    bearer: bool = False
    max_payload_bytes: int
    max_subscriptions: int
    ends_ns: int | None = None
    end_text: str = ""

    __repr__ = repr_without("jwt")


def claimed_user(jwt: str, *, directory: Directory, address: str, now_ns: int) -> User:
    """Who a JWT says that somebody is; raises Unproven."""
    now_s = now_ns // SECOND_NS
    try:
        claims = read_claims(jwt, "user")
        if not is_public(claims.subject, KeyKind.USER):
            raise Unproven("User JWT is not about the key of a user")
        if fault := claims.fault_at(now_s):
            raise Expired(f"User JWT no longer valid: {fault}", err_text=errors.USER_AUTHENTICATION_EXPIRED)
        account = _account_of(claims, directory)
        of_account = account.claims
        assert of_account is not None, "accounts of trusted operators have claims"
        rights = _rights(claims, of_account, account=account, strict=directory.strict)
        if of_account.expires_s and now_s > of_account.expires_s:
            raise AccountExpired(account.name)
        if rights.bearer and of_account.disallow_bearer:
            raise Unproven("Account does not allow bearer tokens")
        if is_revoked(claims, of_account):
            raise Revoked("User authentication revoked")
        if not rights.admits_address(address):
            raise Unproven(f"Bad src Ip {address}")
        ends_ns, text = _end(claims, of_account, rights, now_ns=now_ns)
        return User(
            kind=UserKind.JWT,
            name=claims.subject,
            account=account.name,
            permissions=rights.permissions or of_account.permissions,
            connection_types=_connection_types(rights),
            proxy_required=rights.proxy_required,
            credentials=Credentials(
                jwt=jwt,
                issuer=claims.issuer,
                name=claims.name,
                tags=claims.tags,
                bearer=rights.bearer,
                max_payload_bytes=rights.max_payload_bytes,
                max_subscriptions=rights.max_subscriptions,
                ends_ns=ends_ns,
                end_text=text,
            ),
        )
    except ClaimsError as error:
        raise Unproven(f"User JWT is not valid: {error}") from None


def is_revoked(claims: Claims, account: AccountClaims) -> bool:
    """Has the account taken back what it issued to this user, or to all, up to a time?"""
    return any(
        key in (claims.subject, EVERYBODY) and claims.issued_s <= until_s for key, until_s in account.revocations
    )


def _account_of(claims: Claims, directory: Directory) -> Account:
    name = member(claims.nats, "issuer_account", str) or claims.issuer
    if directory.pinned and name not in directory.pinned:
        raise Unproven(f"Account {name} not listed as operator pinned account")
    account = directory.accounts.get(name)
    if account is None or account.claims is None:
        raise AccountMissing(name)
    return account


def _rights(claims: Claims, of_account: AccountClaims, *, account: Account, strict: bool) -> UserRights:
    """What the user may do: the JWT says it, or the template of the key that signed it."""
    if claims.issuer == account.name and not strict:
        return read_rights(claims.nats, version=claims.version)
    signer = next((key for key in of_account.signing_keys if key.key == claims.issuer), None)
    if signer is None:
        raise Disowned("User JWT issuer is not known")
    if not signer.template:
        return read_rights(claims.nats, version=claims.version)
    if has_rights(claims.nats):
        raise Disowned("User JWT is not valid: scoped users require no permissions or limits set")
    template: dict[str, Any] = json.loads(signer.template)
    return read_rights(expand(template, claims, account=account), version=claims.version)


def _connection_types(rights: UserRights) -> frozenset[ConnectionType]:
    """Those that are known; a list of others only lets nobody in."""
    known = frozenset(ConnectionType[name] for name in rights.connection_types if name in ConnectionType.__members__)
    if rights.connection_types and not known:
        raise Unproven("Connection type not allowed")
    return known


def _end(claims: Claims, account: AccountClaims, rights: UserRights, *, now_ns: int) -> tuple[int | None, str]:
    """When the connection ends at the latest, and with which words."""
    ends = [(claims.expires_s * SECOND_NS, errors.USER_AUTHENTICATION_EXPIRED)] if claims.expires_s else []
    if account.expires_s:
        ends.append((account.expires_s * SECOND_NS, errors.ACCOUNT_AUTHENTICATION_EXPIRED))
    if rights.times:
        from services.router.admission.time_windows import window_end_ns  # Few users have hours.

        end_ns = window_end_ns(rights, now_ns=now_ns)
        if end_ns is None:
            raise Unproven("Outside connect times")
        ends.append((end_ns, errors.USER_AUTHENTICATION_EXPIRED))
    return min(ends) if ends else (None, "")
