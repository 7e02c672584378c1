"""Keeps one connection to the router for each login, so that a request does not pay for a new one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.client import RequestError
from natsfleet.shared.client.credentials import Login
from natsfleet.shared.client.user_client import LimitedError, UserClient
from natsfleet.shared.client.visitor_login import build_route, build_settings
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.role_link.console import NEEDS_HTTPS, Visitor
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.wire import errors

LOGINS_MAX: Final = 4096
LOGINS_AT_ONCE: Final = 64
IDLE_S: Final = 30.0
"""A connection that has not been used for one to two such periods is closed."""

_LOGIN_PROBLEMS: Final = {
    errors.AUTHORIZATION_VIOLATION: ProblemType.UNAUTHENTICATED,
    errors.USER_AUTHENTICATION_EXPIRED: ProblemType.UNAUTHENTICATED,
    errors.ACCOUNT_AUTHENTICATION_EXPIRED: ProblemType.UNAUTHENTICATED,
    errors.USER_AUTHENTICATION_REVOKED: ProblemType.UNAUTHENTICATED,
    errors.MAXIMUM_CONTROL_LINE_EXCEEDED: ProblemType.HEADERS_TOO_LARGE,
    errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED: ProblemType.LIMITED,
    NEEDS_HTTPS: ProblemType.DENIED,
    "client certificate": ProblemType.DENIED,
}
"""By a part of the text with which a login has failed."""


class Caller(Struct, frozen=True, kw_only=True):
    """Everything by which the router decides a login."""

    login: Login
    visitor: Visitor
    inbox_prefix: str


class Lease:
    """A connection, and whether it is in use. It ends when the router closes it, as after a revocation."""

    __slots__ = ("client", "requests", "was_used")

    def __init__(self, client: UserClient) -> None:
        self.client = client
        self.requests = 0
        self.was_used = True


class Pool:
    def __init__(self, options: Callable[[], Options], dialer: LinkDialer) -> None:
        self._options = options
        self._dialer = dialer
        self._leases: dict[Caller, Lease] = {}
        self._logins: dict[Caller, asyncio.Task[Lease]] = {}
        self._login_slots = asyncio.Semaphore(LOGINS_AT_ONCE)
        self._timer: asyncio.TimerHandle | None = None

    async def lease(self, caller: Caller) -> Lease:
        """Return the caller's connection. Requests that arrive together share one login. Raise Problem."""
        key = replace(caller, visitor=replace(caller.visitor, port=0))
        lease = self._leases.get(key)
        if lease is not None and lease.client.is_connected:
            return lease
        if key not in self._logins:
            self._logins[key] = asyncio.create_task(self._log_in(key, caller))
        return await self._logins[key]

    async def _log_in(self, key: Caller, caller: Caller) -> Lease:
        try:
            async with self._login_slots:
                lease = Lease(await self._connect(caller))
        finally:
            del self._logins[key]
        self._leases.pop(key, None)
        if len(self._leases) >= LOGINS_MAX and not self._close_one():
            lease.client.close()
            raise Problem(ProblemType.UNAVAILABLE, f"the HTTP API already serves {LOGINS_MAX} logins")
        self._leases[key] = lease
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._close_idle)
        return lease

    async def _connect(self, caller: Caller) -> UserClient:
        options = self._options()
        route = build_route(options, self._dialer, caller.visitor)
        client = UserClient(build_settings(options, caller.inbox_prefix), caller.login, route, needs_inbox=False)
        try:
            await client.log_in()
        except RequestError as error:
            client.close()
            raise _explain_failure(error) from None
        return client

    def _close_one(self) -> bool:
        """Close the oldest connection that no request uses, and return whether there was one."""
        for key, lease in self._leases.items():
            if not lease.requests:
                lease.client.close()
                del self._leases[key]
                return True
        return False

    def _close_idle(self) -> None:
        for key, lease in list(self._leases.items()):
            if not lease.requests and not lease.was_used:
                lease.client.close()
                del self._leases[key]
            lease.was_used = False
        self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._close_idle) if self._leases else None


def _explain_failure(error: RequestError) -> Problem:
    text = str(error).removeprefix("cannot connect to the server: ")
    if isinstance(error, LimitedError):
        return Problem(ProblemType.LIMITED, text)
    for part, kind in _LOGIN_PROBLEMS.items():
        if part in text:
            return Problem(kind, text)
    return Problem(ProblemType.UNAVAILABLE, f"the login got no decision: {text}")
