"""Finds the connection of a request's caller."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace
from starlette.requests import Request

from natsfleet.http_api.access.credentials import parse_authorization
from natsfleet.http_api.access.local_token import LocalToken
from natsfleet.http_api.access.origins import Origins
from natsfleet.http_api.access.pool import Caller, Lease, Pool
from natsfleet.http_api.web.call import Call
from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.credentials import Login
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.summary import authenticates_clients
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.role_link.visitors.senders import FORWARDING_HEADERS, Senders
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.telemetry.log import Logger

_FORWARDING_FIELDS: Final = frozenset(name.encode() for name in FORWARDING_HEADERS)
_INBOX_PREFIX_CHARS_MAX: Final = 256


class _Admission(NamedTuple):
    """What an HTTP connection remembers. A further request with the same headers has the same caller."""

    headers: tuple[bytes | None, ...]
    lease: Lease
    options: Options


class Gate:
    def __init__(self, options: Options, dialer: LinkDialer, log: Logger) -> None:
        self._senders = Senders(options.fleet)
        self._pool = Pool(lambda: self._options, dialer)
        self._local_token = LocalToken(log)
        self.reload(options)

    def reload(self, options: Options) -> None:
        self._options = options
        self._needs_credentials = authenticates_clients(options)
        self.origins = Origins(options.fleet.http_api.allowed_origins if options.fleet.http_api else ())
        self._local_token.prepare(options)

    def find_lease(self, call: Call) -> Lease | None:
        """Return the connection that the last request on this HTTP connection has used, if that is the right one."""
        last = call.connection.caller
        if not isinstance(last, _Admission) or last.headers != _list_deciding_headers(call):
            return None
        is_current = last.options is self._options and last.lease.client.is_connected
        return last.lease if is_current and _FORWARDING_FIELDS.isdisjoint(call.headers) else None

    async def admit(self, call: Call) -> Lease:
        """Log the caller in, unless it has a connection. Raise Problem."""
        options = self._options
        caller = await self._identify(call)
        if caller.login == Login() and not caller.visitor.is_local:
            raise Problem(ProblemType.UNAUTHENTICATED, self._describe_missing_credentials())
        lease = await self._pool.lease(caller)
        if _FORWARDING_FIELDS.isdisjoint(call.headers):
            call.connection.caller = _Admission(_list_deciding_headers(call), lease, options)
        return lease

    async def _identify(self, call: Call) -> Caller:
        request = Request(call.scope)
        source = self._senders.locate(request)
        if source.needs_proof and not source.visitor.tls_version:
            self.origins.check_own_name(source.origin)
        header = call.headers.get(b"authorization", b"")
        login = parse_authorization(header, is_operator_mode=self._options.operators.enabled)
        has_proof = self._local_token.matches(login.token)
        visitor = await self._senders.identify(request, has_proof=has_proof)
        return Caller(
            login=Login() if has_proof else login,
            visitor=replace(visitor, is_api_caller=True),
            inbox_prefix=_read_inbox_prefix(call),
        )

    def _describe_missing_credentials(self) -> str:
        if self._needs_credentials:
            return "the request has no credentials; send a bearer token, or a user and a password"
        if self._local_token.path:
            return (
                f"a caller must prove that it is on this host; send the token in {self._local_token.path} to localhost"
            )
        return (
            "the HTTP API admits nobody without a secret; give the server a token or users, or set fleet { data_dir }"
        )


def _list_deciding_headers(call: Call) -> tuple[bytes | None, ...]:
    headers = call.headers
    return headers.get(b"authorization"), headers.get(b"host"), headers.get(b"nats-inbox-prefix")


def _read_inbox_prefix(call: Call) -> str:
    prefix = call.headers.get(b"nats-inbox-prefix", b"").strip().decode("latin-1")
    is_valid = prefix.isascii() and len(prefix) <= _INBOX_PREFIX_CHARS_MAX and is_valid_literal_subject(prefix)
    if prefix and not is_valid:
        raise Problem(ProblemType.INVALID, "Nats-Inbox-Prefix must be a short ASCII subject without wildcards")
    return prefix
