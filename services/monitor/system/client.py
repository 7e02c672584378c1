"""Query the local router, another server or all servers through the system account.

A query returns one `ServerReply` per targeted server, including servers that did not respond. The server list comes
from the router and is not cached.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, Protocol

from msgspec import Struct

from services.monitor.system.link import LinkLostError, LinkTimeoutError, NoRespondersError, ReplyHandler
from services.monitor.system.raw_json import join_object, split_object
from services.shared.process.role_plan import Identity
from services.shared.system.jetstream_endpoints import STREAM_ENDPOINTS

ALL_SERVERS: Final = "*"
"""The `server` value that selects every server."""
LOCAL_TIMEOUT_S: Final = 10.0
REMOTE_TIMEOUT_S: Final = 3.0
"""Timeout for remote servers. It is short because a server that was just killed may still be listed."""

ACCOUNT_STATISTICS: Final = "ACCSTATZ"
"""Statistics for all accounts on a server. This request has no per-server subject, so it is always broadcast."""
_BROADCAST_ONLY_SUBJECTS: Final = {ACCOUNT_STATISTICS: "$SYS.REQ.ACCOUNT.PING.STATZ"}
NOT_FOUND: Final = 404
UNAVAILABLE: Final = 503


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


class ServerReply(Struct, frozen=True, kw_only=True):
    """A server's reply: undecoded JSON, or an `error` with its `code` (503 if the server did not respond)."""

    server: ServerRef
    raw_json: bytes = b"null"
    error: str = ""
    code: int = 0

    @property
    def data(self) -> Any:
        """The decoded JSON. It is not cached, because most replies are forwarded without decoding."""
        return json.loads(self.raw_json)


class NoSuchServerError(LookupError):
    """No server has the requested name or ID."""


class ServerQueryClient:
    """Sends monitoring requests to the servers known to the local router."""

    def __init__(self, link: Link, identity: Identity) -> None:
        self._link = link
        self.local = ServerRef(identity.server_id, identity.server_name or identity.server_id)

    async def query(
        self, request_name: str, options: Mapping[str, Any] | None = None, *, server: str = ""
    ) -> list[ServerReply]:
        """Send a system request such as VARZ or CONNZ with the given options.

        `server` is a name, an ID, or `*` for all servers, and defaults to the local router. The local reply comes
        first, then the others by name. Raises only NoSuchServerError: a server that does not respond yields a reply
        with an error.
        """
        body = {name: value for name, value in (options or {}).items() if value}
        if server in ("", self.local.id, self.local.name):
            return [await self.query_one(request_name, body, self.local)]
        servers = await self.list_servers()
        if server == ALL_SERVERS:
            return await self._query_all(request_name, body, servers)
        matches = [target for target in servers if server in (target.name, target.id)]
        if not matches:
            names = ", ".join(target.name for target in servers)
            raise NoSuchServerError(f"Unknown server {server}; known servers: {names}")
        return [await self.query_one(request_name, body, matches[0])]

    async def list_servers(self) -> list[ServerRef]:
        """Return the local server, then the others sorted by name.

        If the router does not respond, return only the local server.
        """
        reply = await self.query_one("SERVERZ", {}, self.local)
        others = [ServerRef(entry["id"], entry["name"]) for entry in (reply.data or {}).get("servers", ())]
        return [self.local, *sorted(others, key=lambda target: (target.name, target.id))]

    async def query_one(self, request_name: str, body: Mapping[str, Any], target: ServerRef) -> ServerReply:
        """Send a request to one server whose ID is known."""
        if request_name in _BROADCAST_ONLY_SUBJECTS:
            return (
                await self._query_all(request_name, {**body, "server_name": target.name, "exact_match": True}, [target])
            )[0]
        timeout_s = LOCAL_TIMEOUT_S if target == self.local else REMOTE_TIMEOUT_S
        try:
            subject = f"$SYS.REQ.SERVER.{target.id}.{request_name}"
            payload = await self._link.request(subject, json.dumps(body).encode(), timeout_s=timeout_s)
        except (LinkLostError, LinkTimeoutError) as error:
            is_jetstream_down = isinstance(error, NoRespondersError) and request_name in STREAM_ENDPOINTS
            text = "JetStream is not available" if is_jetstream_down else str(error)
            return ServerReply(server=target, error=text, code=UNAVAILABLE)
        return _parse_reply(split_object(payload), target)

    async def _query_all(
        self, request_name: str, body: Mapping[str, Any], servers: list[ServerRef]
    ) -> list[ServerReply]:
        expected = {target.id: target for target in servers}
        replies: dict[str, ServerReply] = {}

        def on_reply(payload: bytes) -> bool:
            message = split_object(payload)
            block = split_object(message["server"]) if "server" in message else message
            target = expected.get(json.loads(block.get("id", b'""')))
            if target is not None:
                replies[target.id] = _parse_reply(message, target)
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


def _parse_reply(message: Mapping[str, bytes], target: ServerRef) -> ServerReply:
    """Build a reply from its raw JSON fields. The payload is in `data`, in `statsz`, or at the top level."""
    error = json.loads(message.get("error", b"null"))
    if error:
        return ServerReply(server=target, error=str(error["description"]), code=error.get("code", 500))
    if "server" not in message:
        return ServerReply(server=target, raw_json=join_object(message))
    return ServerReply(
        server=target, raw_json=next((text for name, text in message.items() if name != "server"), b"null")
    )
