"""The one path from CONNECT to an admitted or rejected connection, for clients, MQTT clients and leafnodes.

A login may have to wait for bcrypt, the resolver, an auth callout service, an issuer's keys or its account's streams.
A wait only establishes a fact, such as "this password matches that hash". The decision is made again after every wait,
from the configuration of that moment, and is applied without another wait.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.authenticate import authenticate, authenticate_without_connect, reject_over_limit
from natsfleet.router.auth.connect_options import ConnectOptions, looks_like_jwt
from natsfleet.router.auth.directory import AuthDirectory
from natsfleet.router.auth.result import (
    REDACTED,
    AuthContext,
    Authorized,
    AuthResult,
    AwaitAccount,
    AwaitKeys,
    AwaitStreams,
    CheckPassword,
    Delegate,
    PendingAuth,
    Rejected,
)
from natsfleet.router.auth.usage_limits import (
    USER_CONNECTIONS_EXCEEDED,
    has_usage_limits,
    rate_limits,
    user_key,
    user_usage,
)
from natsfleet.router.auth.user_counts import Opened, UserCounts
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.router.auth.expiry_queue import ExpiryQueue
    from natsfleet.router.auth.issuers.service import IssuerService


class Login(Struct, frozen=True, kw_only=True):
    """One CONNECT, and the steps that depend on the kind of its connection.

    `connect_options` is None if the connection began with another operation. `directory` returns the current users of
    its listener. `admit` binds the connection to its account, or returns why it cannot. `on_rejected` is called once
    the rejection has been logged and the connection closed.
    """

    client: PendingConnection
    connect_options: ConnectOptions | None
    directory: Callable[[], AuthDirectory]
    admit: Callable[[Authorized], Rejected | None]
    on_rejected: Callable[[Rejected], None]


class PendingConnection(Protocol):
    """A client or leafnode before its login."""

    @property
    def cid(self) -> int: ...
    @property
    def log_prefix(self) -> str: ...
    @property
    def auth_context(self) -> AuthContext: ...


class CalloutAnswer(Struct, frozen=True):
    """The result of an auth callout. It was checked against the configuration, so it holds only until the next wait."""

    request: Delegate
    result: Authorized | Rejected


class Facts:
    """What the waits of one login have established. `password_matches` is keyed by hash."""

    __slots__ = ("callout", "fetched_issuers", "looked_up_accounts", "password_matches")

    def __init__(self) -> None:
        self.looked_up_accounts: set[str] = set()
        self.fetched_issuers: set[str] = set()
        self.password_matches: dict[str, bool] = {}
        self.callout: CalloutAnswer | None = None

    def apply_to(self, result: AuthResult) -> AuthResult:
        """Resolve those steps of a pending result whose outcome is known."""
        if isinstance(result, AwaitAccount) and result.account in self.looked_up_accounts:
            return result.on_failure
        if isinstance(result, AwaitKeys) and result.issuer in self.fetched_issuers:
            return result.on_failure
        if isinstance(result, CheckPassword) and result.hash in self.password_matches:
            result = result.on_success if self.password_matches[result.hash] else result.on_failure
        answer, self.callout = self.callout, None
        if isinstance(result, Delegate) and answer is not None and _is_same_request(result, answer.request):
            return answer.result
        return result


def _is_same_request(current: Delegate, sent: Delegate) -> bool:
    """Return whether the same service would be asked about the same user."""
    return replace(current, context=sent.context, timeout_ns=sent.timeout_ns) == sent


class Waits(Protocol):
    """Runs the waits of logins in the background."""

    def start(self, login: Login, pending: PendingAuth) -> None:
        """Wait for each pending step, then call `Logins.finish`."""

    def cancel(self, cid: int) -> None:
        """Abandon the login of this connection, if it has one."""


class Logins:
    """Decides and completes logins. `wall_ns` is the clock for JWT validation.

    `waits` is set once the event loop runs. `expiries` is set in operator mode, with auth callout and with `issuers`.
    """

    __slots__ = (
        "_engine",
        "_log",
        "expiries",
        "has_usage_limits",
        "is_opening",
        "is_unconfirmed",
        "issuers",
        "unchecked",
        "user_counts",
        "waits",
        "wall_ns",
    )

    def __init__(
        self, engine: ForwardingEngine, log: Logger, *, wall_ns: Callable[[], int], user_counts: UserCounts
    ) -> None:
        self._engine = engine
        self._log = log
        self.wall_ns = wall_ns
        self.user_counts = user_counts
        self.has_usage_limits = False
        """Whether any connection has had a rate limit or a user's connection limit."""
        self.waits: Waits | None = None
        self.is_unconfirmed: Callable[[str], bool] = lambda account: False
        """Whether logins to a loaded account still have to wait for other servers."""
        self.expiries: ExpiryQueue | None = None
        self.issuers: IssuerService | None = None
        self.is_opening: Callable[[str], bool] = lambda account: False
        """Whether logins to an account have to wait for streams to open."""
        self.unchecked: set[int] = set()
        """The connections that a reload has yet to check. A new login counts as that check."""

    def start(self, login: Login) -> None:
        """Complete a login now, or in the background if it has to wait."""
        result = self.require_streams(self.decide(login))
        if isinstance(result, PendingAuth):
            assert self.waits is not None, "a login has to wait before the event loop runs"
            self.waits.start(login, result)
        else:
            self.finish(login, result)

    def decide(self, login: Login) -> AuthResult:
        """Authenticate against the current configuration."""
        directory, context = login.directory(), login.client.auth_context
        if directory.operator_mode:
            context = replace(context, now_ns=self.wall_ns())
        elif directory.issuers and self.issuers is not None:
            context = replace(context, now_ns=self.wall_ns(), issuer_keys=self.issuers.keys)
        if login.connect_options is None:
            return authenticate_without_connect(context=context, directory=directory)
        result = authenticate(connect_options=login.connect_options, context=context, directory=directory)
        if isinstance(result, Authorized) and self.is_unconfirmed(result.account.name):
            return AwaitAccount(account=result.account.name, on_failure=result)
        return result

    def require_streams(self, result: AuthResult) -> AuthResult:
        """Make a successful login wait while the streams of its account are opening."""
        if isinstance(result, Authorized) and self.is_opening(result.account.name):
            return AwaitStreams(account=result.account.name)
        return result

    def finish(self, login: Login, result: Authorized | Rejected) -> None:
        """Admit or reject the connection. There must be no wait between `decide` and this call."""
        cid = login.client.cid
        started_ns = self.wall_ns()  # before `admit`, after which the client may already open a newer connection
        rejected = (
            result if isinstance(result, Rejected) else self._check_user_limit(cid, result) or login.admit(result)
        )
        if warning := (result if rejected is None else rejected).warning:
            self._log.warn(warning)
        if rejected is not None:
            self._reject(login, rejected)
        elif isinstance(result, Authorized):
            self.unchecked.discard(cid)
            self.schedule_expiry(cid, result)
            self._count(cid, result, started_ns=started_ns)

    def _check_user_limit(self, cid: int, authorized: Authorized) -> Rejected | None:
        limit = user_usage(authorized).max_connections
        if limit < 0 or self.user_counts.count(user_key(authorized), without_cid=cid) < limit:
            return None
        text = f"{USER_CONNECTIONS_EXCEEDED} - User {quote(authorized.identity.user_id)} may have {limit}"
        return reject_over_limit(authorized, log_text=text)

    def update_usage_limits(self, cid: int, authorized: Authorized, *, started_ns: int) -> None:
        """Apply the rate limits and the user's connection limit that a reload has given an established connection."""
        self._count(cid, authorized, started_ns=started_ns)
        if self.has_usage_limits:
            self._engine.set_rate_limits(cid, rate_limits(authorized))

    def _count(self, cid: int, authorized: Authorized, *, started_ns: int) -> None:
        self.has_usage_limits |= has_usage_limits(authorized)
        if (limit := user_usage(authorized).max_connections) < 0:
            self.user_counts.remove(cid)
        else:
            self.user_counts.add(Opened(cid, user_key(authorized), started_ns), limit=limit)

    def schedule_expiry(self, cid: int, authorized: Authorized) -> None:
        """Close the connection when its credentials expire, if they do."""
        if self.expiries is not None:
            self.expiries.schedule(cid, authorized)

    def on_closed(self, cid: int) -> None:
        """Forget a closed connection, and end any wait of its login."""
        self.user_counts.remove(cid)
        if self.waits is not None:
            self.waits.cancel(cid)
        if self.expiries is not None:
            self.expiries.cancel(cid)

    def _reject(self, login: Login, rejected: Rejected) -> None:
        prefix, name = login.client.log_prefix, rejected.identity.user
        is_unknown = bool(name) and rejected.account is None and name not in login.directory().users
        may_be_secret = login.client.auth_context.is_console or login.directory().takes_tokens or looks_like_jwt(name)
        if is_unknown and may_be_secret:
            # People type secrets into the wrong field, and some clients send the token of a URL as the user.
            identity = replace(rejected.identity, user=REDACTED)
            text = rejected.log_text.replace(quote(name), quote(REDACTED))
            rejected = replace(rejected, identity=identity, log_text=text, debug_texts=())
        for text in rejected.debug_texts:
            self._log.debug(f"{prefix} - {text}")
        self._log.error(f"{prefix} - {rejected.log_text}")
        self._engine.close(login.client.cid, rejected.close_reason, rejected.err_text)
        login.on_rejected(rejected)
