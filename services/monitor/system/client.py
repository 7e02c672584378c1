"""Query the local router, another server or all servers through the system account.

A query returns one `ServerReply` per targeted server, including servers that did not respond. The server list comes
from the router and is not cached.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from msgspec import UNSET, Struct, ValidationError, convert
from msgspec.structs import replace

from natsfleet.monitor.system.link import LinkLostError, LinkTimeoutError, NoRespondersError, ReplyHandler, repeat_once
from natsfleet.monitor.system.raw_json import join_object, split_object
from natsfleet.monitor.system.views import ERROR_STATUSES
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.subjects.tokens import is_valid_literal_subject
from natsfleet.shared.system.jetstream_status import STREAM_ENDPOINTS
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, InvalidJsonError, decode_json, parse_json

ALL_SERVERS: Final = "*"
"""The `server` value that selects every server."""
LOCAL_TIMEOUT_S: Final = 10.0
REMOTE_TIMEOUT_S: Final = 3.0
"""Timeout for remote servers. It is short because a server that was just killed may still be listed."""
HEALTH_REPEAT_S: Final = 2.0
"""A local health request is repeated after this time, because a jetstream_node that restarts may have dropped it."""
PAGE_REPEAT_S: Final = LOCAL_TIMEOUT_S / 2
"""The same for the jetstream_node's other pages. They can be slow, and a repetition then doubles the work."""
_JETSTREAM_READS: Final = (*STREAM_ENDPOINTS, "GROUPZ", "STREAMZ")

ACCOUNT_STATISTICS: Final = "ACCSTATZ"
"""Statistics for all accounts on a server. This request has no per-server subject, so it is always broadcast."""
_BROADCAST_ONLY_SUBJECTS: Final = {ACCOUNT_STATISTICS: "$SYS.REQ.ACCOUNT.PING.STATZ"}
NOT_FOUND: Final = 404
BAD_GATEWAY: Final = 502
UNAVAILABLE: Final = 503
WRONG_SHAPE: Final = "malformed reply: a field is missing or has an invalid value"
_NUMBER_MAX: Final = 1 << 64

T = TypeVar("T")


class Link(Protocol):
    """The part of the router link that this client uses."""

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        """Send a request and return the reply. Raises LinkLostError or LinkTimeoutError."""

    async def gather(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        """Pass each reply to `on_reply` until it returns true or the timeout expires. Raises LinkLostError."""


class ServerRef(Struct, frozen=True):
    """A server's ID and name. An unnamed server uses its ID as the name."""

    id: str
    name: str


class KnownServers(Struct, frozen=True):
    """`SERVERZ`: the other servers that a router knows."""

    servers: list[ServerRef] = []

    def with_local(self, local: ServerRef) -> list[ServerRef]:
        """Return the local server, then the others sorted by name."""
        return [local, *sorted(self.servers, key=lambda ref: (ref.name, ref.id))]


class ServerReply(Struct, frozen=True, kw_only=True):
    """A server's reply: undecoded JSON, or an `error` with its `code`.

    The code is 503 if the server did not respond, and 502 if its reply is malformed. If the query named a type, `checked`
    is the decoded JSON and `view` is that as the type.
    """

    server: ServerRef
    raw_json: bytes = b"null"
    error: str = ""
    code: int = 0
    checked: object = UNSET
    view: object = None

    @property
    def data(self) -> Any:
        """The decoded JSON. Most replies are forwarded without decoding."""
        return parse_json(self.raw_json, bytes_max=BULK_BYTES_MAX) if self.checked is UNSET else self.checked

    def read(self, kind: type[T]) -> T:
        """Return the data of a reply without an error, as the type that its query has named."""
        assert isinstance(self.view, kind)
        return self.view


class _Error(Struct, frozen=True):
    description: str
    code: int = 500


class _Sender(Struct, frozen=True):
    """A reply names its server in a block, or at the top level."""

    id: str = ""
    server: _Sender | None = None


class NoSuchServerError(LookupError):
    """No server has the requested name or ID."""


class ServerQueryClient:
    """Sends monitoring requests to the servers known to the local router."""

    def __init__(self, link: Link, identity: Identity) -> None:
        self._link = link
        self.local = ServerRef(identity.server_id, identity.server_name or identity.server_id)

    async def query(
        self,
        request_name: str,
        options: Mapping[str, Any] | None = None,
        *,
        server: str = "",
        kind: type | None = None,
        local_timeout_s: float = LOCAL_TIMEOUT_S,
    ) -> list[ServerReply]:
        """Send a system request such as VARZ or CONNZ with the given options.

        `server` is a name, an ID, or `*` for all servers, and defaults to the local router. The local reply comes
        first, then the others by name. Raises only NoSuchServerError: a server that does not respond yields a reply
        with an error, and so does one whose data is not of the type `kind`. A caller that reads the data must name one,
        because any server or system account user can send a reply.
        """
        body = {name: value for name, value in (options or {}).items() if value}
        if server in ("", self.local.id, self.local.name):
            return [await self.query_one(request_name, body, self.local, kind, local_timeout_s=local_timeout_s)]
        servers = await self.list_servers()
        if server == ALL_SERVERS:
            return await self._query_all(request_name, body, servers, kind)
        matches = [target for target in servers if server in (target.name, target.id)]
        if not matches:
            names = ", ".join(target.name for target in servers)
            raise NoSuchServerError(f"Unknown server {server}; known servers: {names}")
        return [await self.query_one(request_name, body, matches[0], kind)]

    async def list_servers(self) -> list[ServerRef]:
        """Return all servers, or only the local one if the router does not respond."""
        reply = await self.query_one("SERVERZ", {}, self.local, KnownServers)
        return (KnownServers() if reply.error else reply.read(KnownServers)).with_local(self.local)

    async def query_one(
        self,
        request_name: str,
        body: Mapping[str, Any],
        target: ServerRef,
        kind: type | None = None,
        *,
        local_timeout_s: float = LOCAL_TIMEOUT_S,
    ) -> ServerReply:
        """Send a request to one server whose ID is known."""
        if request_name in _BROADCAST_ONLY_SUBJECTS:
            return (
                await self._query_all(
                    request_name, {**body, "server_name": target.name, "exact_match": True}, [target], kind
                )
            )[0]
        if not is_valid_literal_subject(target.id):  # the ID comes from another server's message
            return ServerReply(server=target, error="the server has an invalid ID", code=BAD_GATEWAY)
        timeout_s = local_timeout_s if target == self.local else REMOTE_TIMEOUT_S
        try:
            subject = f"$SYS.REQ.SERVER.{target.id}.{request_name}"
            may_be_dropped = request_name in _JETSTREAM_READS and target == self.local
            after_s = HEALTH_REPEAT_S if request_name == "HEALTHZ" else PAGE_REPEAT_S
            request = partial(self._link.request, subject, json.dumps(body).encode(), timeout_s=timeout_s)
            payload = await (repeat_once(request, after_s=after_s) if may_be_dropped else request())
        except (LinkLostError, LinkTimeoutError) as error:
            is_jetstream_down = isinstance(error, NoRespondersError) and request_name in STREAM_ENDPOINTS
            reason = "JetStream is not available" if is_jetstream_down else str(error)
            return ServerReply(server=target, error=reason, code=UNAVAILABLE)
        return parse_reply(payload, target, kind)

    async def _query_all(
        self, request_name: str, body: Mapping[str, Any], servers: list[ServerRef], kind: type | None
    ) -> list[ServerReply]:
        expected = {target.id: target for target in servers}
        replies: dict[str, ServerReply] = {}

        def on_reply(payload: bytes) -> bool:
            if (target := expected.get(_find_sender(payload))) is not None:
                replies[target.id] = parse_reply(payload, target, kind)
            return len(replies) == len(expected)

        failure = f"no response within {REMOTE_TIMEOUT_S:g} s"
        try:
            subject = _BROADCAST_ONLY_SUBJECTS.get(request_name, f"$SYS.REQ.SERVER.PING.{request_name}")
            await self._link.gather(subject, json.dumps(body).encode(), on_reply, timeout_s=REMOTE_TIMEOUT_S)
        except LinkLostError as error:
            failure = str(error)
        return [
            replies.get(target.id) or ServerReply(server=target, error=failure, code=UNAVAILABLE)
            for target in expected.values()
        ]


def _find_sender(payload: bytes) -> str:
    """Return the ID of the server that a reply claims to come from, or an empty string."""
    try:
        sender = decode_json(payload, _Sender, bytes_max=BULK_BYTES_MAX)
    except InvalidJsonError:
        return ""
    return (sender.server or sender).id


def parse_reply(payload: bytes, target: ServerRef, kind: type | None) -> ServerReply:
    """Parse a reply. If it is malformed or its data is not of the type `kind`, return an error instead."""
    try:
        reply = _unwrap(split_object(payload), target)
        if kind is None or reply.error:
            return reply
        data = reply.data
        _check_numbers(data)
        return replace(reply, checked=data, view=convert(data, kind))
    except ValidationError:
        return ServerReply(server=target, error=WRONG_SHAPE, code=BAD_GATEWAY)
    except InvalidJsonError as error:
        return ServerReply(server=target, error=f"malformed reply: {error}", code=BAD_GATEWAY)


def _check_numbers(data: object) -> None:
    """Raise ValidationError unless all numbers are small enough for their sums to convert to a float."""
    waiting = [data]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict):
            waiting.extend(value.values())
        elif isinstance(value, list):
            waiting.extend(value)
        elif isinstance(value, (int, float)) and abs(value) > _NUMBER_MAX:
            raise ValidationError("a number is too large")


def _unwrap(message: Mapping[str, bytes], target: ServerRef) -> ServerReply:
    """Build a reply from its raw JSON fields. The payload is in `data`, in `statsz`, or at the top level."""
    if (error := decode_json(message.get("error", b"null"), _Error | None)) is not None:
        code = error.code if error.code in ERROR_STATUSES else BAD_GATEWAY
        return ServerReply(server=target, error=error.description or "unknown error", code=code)
    if "server" not in message:
        return ServerReply(server=target, raw_json=join_object(message))
    return ServerReply(
        server=target, raw_json=next((text for name, text in message.items() if name != "server"), b"null")
    )
