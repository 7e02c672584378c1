"""Tracks remote servers by their system heartbeats.

The table is bounded, so forged heartbeats from a system account user cannot exhaust memory.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

SERVER_TIMEOUT_NS: Final = 150_000_000_000
"""A server is removed after this long without a heartbeat."""
SWEEP_NS: Final = 90_000_000_000
"""Interval between checks for timed-out servers."""
SERVERS_MAX: Final = 10_000

_ID_TOKEN_INDEX: Final = 2


class _Server(NamedTuple):
    name: str
    cluster: str
    last_seen_ns: int


class KnownServers:
    """Live servers by ID, excluding `own_id`."""

    __slots__ = ("_leaving", "_own_id", "_servers", "_sweep_at_ns")

    def __init__(self, own_id: str) -> None:
        self._own_id = own_id
        self._servers: dict[str, _Server] = {}
        self._leaving: dict[str, int] = {}
        """When the servers that have announced their shutdown were last heard, by name."""
        self._sweep_at_ns = 0

    def names(self) -> dict[str, str]:
        """Return the names of live servers by ID."""
        return {server_id: server.name for server_id, server in self._servers.items()}

    def cluster_of(self, server_id: str) -> str:
        """Return the server's cluster, or an empty string if it is unknown or not clustered."""
        return self._servers[server_id].cluster if server_id in self._servers else ""

    def on_heartbeat(self, server_id: str, now_ns: int, *, name: str = "", cluster: str = "") -> bool:
        """Record a heartbeat and return whether the server is new."""
        if server_id == self._own_id:
            return False
        new = server_id not in self._servers
        if new and len(self._servers) >= SERVERS_MAX:
            return False
        if new:
            self._leaving.pop(name, None)
        elif name in self._leaving:
            self.on_leaving(name, now_ns)
        self._servers[server_id] = _Server(name or server_id, cluster, now_ns)
        return new

    def on_leaving(self, name: str, now_ns: int) -> None:
        """Note that a server has announced its shutdown, or has been heard since."""
        if name in self._leaving or len(self._leaving) < SERVERS_MAX:
            self._leaving[name] = now_ns

    def list_stopped(self, now_ns: int) -> dict[str, float]:
        """Return the seconds since each of those servers was last heard."""
        return {name: (now_ns - heard_ns) / 1e9 for name, heard_ns in self._leaving.items()}

    def on_shutdown(self, server_id: str) -> None:
        """Remove a server that announced its shutdown."""
        self._servers.pop(server_id, None)

    def sweep(self, now_ns: int) -> None:
        """Remove timed-out servers, at most once per `SWEEP_NS`."""
        if now_ns < self._sweep_at_ns:
            return
        self._sweep_at_ns = now_ns + SWEEP_NS
        self._servers = {
            server_id: server
            for server_id, server in self._servers.items()
            if now_ns - server.last_seen_ns <= SERVER_TIMEOUT_NS
        }
        self._leaving = {name: ns for name, ns in self._leaving.items() if now_ns - ns <= SERVER_TIMEOUT_NS}


class Sender(NamedTuple):
    """The server that published a system event."""

    id: str = ""
    name: str = ""
    cluster: str = ""


def parse_sender(subject: bytes, body: bytes) -> Sender:
    """Return an event's sender, or an empty `Sender` unless subject and body name the same server."""
    tokens = subject.decode(errors="replace").split(".")
    server_id = tokens[_ID_TOKEN_INDEX] if len(tokens) > _ID_TOKEN_INDEX else ""
    try:
        event = parse_json(body)
    except InvalidJsonError:
        return Sender()
    block = event.get("server", event) if isinstance(event, dict) else None
    if not isinstance(block, dict) or block.get("id") != server_id:
        return Sender()
    return Sender(server_id, str(block.get("name", "")), str(block.get("cluster", "")))
