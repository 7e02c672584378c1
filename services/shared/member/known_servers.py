"""The other servers that told of themselves, wherever they are (reference: security 8.3, Server liveness).

Pure. Bounded: a stranger with an account in the system cannot make up more servers than there may be.
"""

from __future__ import annotations

import json
from typing import Final, NamedTuple

SILENCE_MAX_NS: Final = 150_000_000_000
"""A server that said nothing for so long is gone."""
SWEEP_NS: Final = 90_000_000_000
"""How often that is looked after."""
SERVERS_MAX: Final = 10_000

_PLACE_OF_ID: Final = 2


class KnownServers:
    """Who was heard of when, by server id, and by what name. `own_id` is left out."""

    __slots__ = ("_clusters", "_heard_ns", "_names", "_own_id", "_sweep_at_ns")

    def __init__(self, own_id: str) -> None:
        self._own_id = own_id
        self._heard_ns: dict[str, int] = {}
        self._names: dict[str, str] = {}
        self._clusters: dict[str, str] = {}
        self._sweep_at_ns = 0

    def ids(self) -> frozenset[str]:
        """Those that are there."""
        return frozenset(self._heard_ns)

    def names(self) -> dict[str, str]:
        """The names of those that are there, by id."""
        return {server_id: self._names[server_id] for server_id in self._heard_ns}

    def cluster_of(self, server_id: str) -> str:
        """Empty for a server that is unknown or in no cluster."""
        return self._clusters.get(server_id, "")

    def heard(self, server_id: str, now_ns: int, *, name: str = "", cluster: str = "") -> bool:
        """A server told of itself; true when it is new."""
        if server_id == self._own_id:
            return False
        new = server_id not in self._heard_ns
        if new and len(self._heard_ns) >= SERVERS_MAX:
            return False
        self._heard_ns[server_id] = now_ns
        self._names[server_id] = name or server_id
        self._clusters[server_id] = cluster
        return new

    def gone(self, server_id: str) -> None:
        """A server said that it ends."""
        self._heard_ns.pop(server_id, None)
        self._names.pop(server_id, None)
        self._clusters.pop(server_id, None)

    def sweep(self, now_ns: int) -> None:
        """Forgets those that have been silent for too long, every now and then."""
        if now_ns < self._sweep_at_ns:
            return
        self._sweep_at_ns = now_ns + SWEEP_NS
        self._heard_ns = {
            server_id: heard_ns for server_id, heard_ns in self._heard_ns.items() if now_ns - heard_ns <= SILENCE_MAX_NS
        }
        self._names = self.names()
        self._clusters = {server_id: self._clusters[server_id] for server_id in self._heard_ns}


class Sender(NamedTuple):
    """The server that published a system event."""

    id: str = ""
    name: str = ""
    cluster: str = ""


def server_of(subject: bytes, body: bytes) -> Sender:
    """Empty unless subject and body name the same server."""
    tokens = subject.decode(errors="replace").split(".")
    named = tokens[_PLACE_OF_ID] if len(tokens) > _PLACE_OF_ID else ""
    try:
        told = json.loads(body)
    except (ValueError, RecursionError):
        return Sender()
    block = told.get("server", told) if isinstance(told, dict) else None
    if not isinstance(block, dict) or block.get("id") != named:
        return Sender()
    return Sender(named, str(block.get("name", "")), str(block.get("cluster", "")))
