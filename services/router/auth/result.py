"""The context of an authentication, and its results: authorized, rejected, or pending a slow check.

Results carry everything needed for logging and monitoring. Only the short-lived pending results hold the password or
signature the client sent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.callout.subjects import PRIVATE_SUBJECTS, REQUEST_SUBJECT
from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import (
    Account,
    AuthDirectory,
    ConnectionType,
    JwtCredentials,
    ListenerKind,
    User,
    UserKind,
)
from natsfleet.shared.identity.permissions import UNLIMITED, Permissions, SubjectPermission
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from collections.abc import Callable

    from natsfleet.router.auth.issuers.keys import KeySet
    from natsfleet.shared.identity.certificates import PeerCertificate

REDACTED: Final = "[REDACTED]"
PROXY_REQUIRED_MESSAGE: Final = "proxy connection required"
"""Debug message for a direct connection by a user that requires a proxy."""


class AuthContext(Struct, frozen=True, kw_only=True):
    """Authentication inputs other than the CONNECT options.

    `nonce` is the nonce sent in INFO, if any. `remote_ip` reflects any PROXY header. `certificate` is the verified peer
    certificate, if any. `proxy_key` identifies the trusted proxy of an earlier CONNECT. `now_ns` is the wall-clock time
    for JWT validation. `cid`, `tls_version` and `tls_cipher` are passed to an auth callout service. `issuer_keys`
    returns the known keys of the issuer with a URL.

    A console login `needs_secret` unless its browser is local. A browser reaches the console through proxies and from
    other sites' pages, which cannot reach the client port.
    """

    listener: ListenerKind
    connection_type: ConnectionType
    nonce: bytes
    remote_ip: str
    certificate: PeerCertificate | None = None
    tls: bool = False
    proxy_key: str = ""
    now_ns: int = 0
    cid: int = 0
    tls_version: str = ""
    tls_cipher: str = ""
    is_console: bool = False
    needs_secret: bool = False
    issuer_keys: Callable[[str], KeySet] | None = None


class UserIdentity(Struct, frozen=True, kw_only=True):
    """A connection's actual or claimed identity, for display. Precedence: nkey, user name, JWT subject, token."""

    nkey: str = ""
    user: str = ""
    token: bool = False
    jwt_subject: str = ""

    @property
    def user_id(self) -> str:
        """The `authorized_user` in monitoring and `user` in events. Tokens are redacted."""
        return self.nkey or self.user or self.jwt_subject or (REDACTED if self.token else "")

    @property
    def label(self) -> str:
        """The identity as it appears after the account in a log prefix; empty if anonymous."""
        if self.nkey:
            return f"nkey:{self.nkey}"
        if self.user:
            return f"user:{self.user}"
        if self.jwt_subject:
            return f"jwt:{self.jwt_subject}"
        return "token" if self.token else ""

    @classmethod
    def from_label(cls, label: str) -> UserIdentity:
        """Return the identity that has this `label`."""
        kind, _, name = label.partition(":")
        return cls(
            nkey=name if kind == "nkey" else "",
            user=name if kind == "user" else "",
            jwt_subject=name if kind == "jwt" else "",
            token=kind == "token",
        )

    @property
    def auth_error_message(self) -> str:
        """The message logged when authentication fails."""
        if self.nkey:
            return f"authentication error - Nkey {quote(self.nkey)}"
        if self.user:
            return f"authentication error - User {quote(self.user)}"
        if self.jwt_subject:
            return f"authentication error - JWT User {quote(self.jwt_subject)}"
        return f'authentication error - Token "{REDACTED}"' if self.token else "authentication error"


ANONYMOUS: Final = UserIdentity()


class ConnectionLimits(Struct, frozen=True, kw_only=True):
    """The minimum of the user, account and server limits. -1 means unlimited."""

    max_payload_bytes: int = UNLIMITED
    max_subscriptions: int = UNLIMITED


class Authorized(Struct, frozen=True, kw_only=True):
    """The connection is bound to `account` as `user`.

    `user` is None if authentication is off. `proxy_key` is the trusted proxy's key, if any. `warning` is logged without
    the connection prefix. `issuer` is the URL of the identity provider whose token named the user, if there is one.
    """

    account: Account
    identity: UserIdentity
    user: User | None
    limits: ConnectionLimits
    listener: ListenerKind
    connection_type: ConnectionType
    proxy_key: str = ""
    warning: str = ""
    issuer: str = ""

    @property
    def permissions(self) -> Permissions | None:
        """The subject permissions, or None if unrestricted.

        Only the server may send auth callout requests, and only the service may read and answer them.
        """
        granted = None if self.user is None else self.user.permissions
        if not self.account.has_callout:
            return granted
        granted = granted or Permissions()
        if self._may_be_callout_service():
            return replace(granted, publish=_deny(granted.publish, (REQUEST_SUBJECT,)))
        return replace(
            granted,
            publish=_deny(granted.publish, PRIVATE_SUBJECTS),
            subscribe=_deny(granted.subscribe, PRIVATE_SUBJECTS),
        )

    def _may_be_callout_service(self) -> bool:
        user, claims = self.user, self.account.claims
        if user is None:
            return True
        if user.kind is UserKind.JWT and claims is not None and claims.authorization is not None:
            return user.name in claims.authorization.auth_users  # Others may have logged in before the callout began.
        return user.kind not in (UserKind.CALLOUT, UserKind.ISSUER)


def _deny(permission: SubjectPermission | None, subjects: tuple[str, ...]) -> SubjectPermission:
    permission = permission or SubjectPermission()
    return replace(permission, deny=(*permission.deny, *subjects))


class Rejected(Struct, frozen=True, kw_only=True):
    """The connection must be closed. `err_text`, if set, is sent to the peer; the other messages are logged.

    `account` is set if the user is valid but the account is at its connection limit. `proxy_key` is the trusted proxy's
    key, if any. With auth callout, the failure is published in `event_account`, with `event_reason` if that is set.
    """

    err_text: str | None
    close_reason: CloseReason
    log_text: str
    identity: UserIdentity = ANONYMOUS
    account: Account | None = None
    debug_texts: tuple[str, ...] = ()
    proxy_key: str = ""
    warning: str = ""
    event_account: str = ""
    event_reason: str | None = None

    @property
    def reason(self) -> str:
        """The reason in the account's auth error event."""
        return self.close_reason.text if self.event_reason is None else self.event_reason


class Delegate(Struct, frozen=True, kw_only=True):
    """The auth callout service in `account` must decide the login within `timeout_ns`.

    `issuer` is the service's public account key, and `xkey` its public curve key if requests are sealed. In operator
    mode, `sentinel` is the user JWT that selected the account.
    """

    account: str
    issuer: str
    xkey: str
    timeout_ns: int
    identity: UserIdentity
    connect_options: ConnectOptions
    context: AuthContext
    sentinel: JwtCredentials | None = None


class CheckPassword(Struct, frozen=True, kw_only=True):
    """A pending bcrypt comparison of `password` with `hash`, and the result for each outcome."""

    hash: str
    password: str
    on_success: Authorized | Rejected | Delegate
    on_failure: Rejected | Delegate

    __repr__ = repr_without("hash", "password")


class AwaitAccount(Struct, frozen=True, kw_only=True):
    """The user's account is missing or expired, or the JetStream meta leader may lack it.

    Look it up and authenticate again; use `on_failure` if that changes nothing.
    """

    account: str
    on_failure: Rejected | Authorized


class AwaitStreams(Struct, frozen=True, kw_only=True):
    """The node is starting, and has not opened the streams that the user's account needs."""

    account: str


class AwaitKeys(Struct, frozen=True, kw_only=True):
    """A token from this `address` names a key of its issuer that the server lacks.

    Fetch the keys and authenticate again; use `on_failure` if that changes nothing.
    """

    issuer: str
    key_id: str
    address: str
    on_failure: Rejected


PendingAuth: TypeAlias = CheckPassword | AwaitAccount | AwaitKeys | AwaitStreams | Delegate
"""Results that require an asynchronous step."""

AuthResult: TypeAlias = Authorized | Rejected | PendingAuth


def reject_auth(
    identity: UserIdentity,
    *,
    reason: CloseReason = CloseReason.AUTHENTICATION_FAILURE,
    debug_texts: tuple[str, ...] = (),
    proxy_key: str = "",
) -> Rejected:
    """Build an authentication failure. The peer sees only `Authorization Violation`."""
    return Rejected(
        err_text=errors.AUTHORIZATION_VIOLATION,
        close_reason=reason,
        log_text=identity.auth_error_message,
        identity=identity,
        debug_texts=debug_texts,
        proxy_key=proxy_key,
    )


def reject_token(rejected: Rejected, reason: str) -> Rejected:
    """Add to the log why a token of an identity provider was refused."""
    return replace(rejected, log_text=f"{rejected.log_text} - {reason}")


def effective_limits(account: Account, directory: AuthDirectory, user: User | None = None) -> ConnectionLimits:
    """Return the tightest of the server, account and user limits."""
    payload = [account.max_payload_bytes, directory.max_payload_bytes]
    subscriptions = [account.max_subscriptions, directory.max_subscriptions]
    if user is not None and user.credentials is not None:
        payload.append(user.credentials.max_payload_bytes)
        subscriptions.append(user.credentials.max_subscriptions)
    return ConnectionLimits(max_payload_bytes=min_limit(*payload), max_subscriptions=min_limit(*subscriptions))


def claimed_identity(connect_options: ConnectOptions) -> UserIdentity:
    """Return the unverified identity given in CONNECT."""
    return UserIdentity(nkey=connect_options.nkey, user=connect_options.user, token=bool(connect_options.auth_token))


def client_label(version: str, lang: str, name: str) -> str:
    """Format the client's version, language and name for its log prefix."""
    return ":".join(part for part in (f"v{version}" if version else "", lang, name) if part)


def min_limit(*limits: int) -> int:
    """Return the smallest limit, treating -1 as unlimited."""
    return min((limit for limit in limits if limit != UNLIMITED), default=UNLIMITED)
