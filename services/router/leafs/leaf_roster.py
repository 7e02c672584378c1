"""The leaf node connections that are up. Values and look-ups only."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Protocol

from msgspec import Struct

from services.router.admission.directory import ConnectionType


class LeafPeer(Struct, frozen=True, kw_only=True):
    """One leaf node connection. `spoke`: the other side is the hub. `started_ns` is wall-clock time.

    `remote_account` is what the other side calls the account, as far as it said so. `compression` is what was agreed where
    nothing is compressed. `version` is that of a leaf node; `tls` are its version and cipher suite.
    """

    cid: int
    ip: str
    port: int
    name: str
    server_id: str
    cluster: str
    account: str
    remote_account: str
    spoke: bool
    solicited: bool
    isolated: bool
    started_ns: int
    user: str = ""
    websocket: bool = False
    compression: str = "not supported"
    version: str = ""
    tls: tuple[str, str] = ("", "")

    @property
    def log_prefix(self) -> str:
        """How the log names the connection (reference: operations 5.1)."""
        return leaf_prefix(self.ip, self.port, self.cid, websocket=self.websocket)

    @property
    def remote_name(self) -> str:
        """How the log names the other side."""
        return self.name or self.server_id

    @property
    def note(self) -> dict[str, Any]:
        """What `connz` shows of it, as admission notes it of clients. Of a hub it knows no name."""
        note: dict[str, Any] = leaf_note(
            ip=self.ip, port=self.port, started_ns=self.started_ns, websocket=self.websocket, tls=self.tls
        )
        optional = {
            "name": "" if self.solicited else self.name,
            "version": "" if self.solicited else self.version,
            "user": self.user,
        }
        return note | {"account": self.account} | {name: value for name, value in optional.items() if value}


def leaf_note(*, ip: str, port: int, started_ns: int, websocket: bool, tls: tuple[str, str]) -> dict[str, Any]:
    """What is known of every leaf node connection."""
    kind = ConnectionType.LEAFNODE_WS if websocket else ConnectionType.LEAFNODE
    version, suite = tls
    note: dict[str, Any] = {"ip": ip, "port": port, "start": started_ns, "type": kind.value}
    return note | ({"tls_version": version, "tls_cipher": suite} if version else {})


def leaf_note_text(note: dict[str, Any]) -> bytes:
    """A note as the ring of closed connections keeps it."""
    return json.dumps(note, ensure_ascii=False, separators=(",", ":")).encode()


class TlsFacts(Protocol):
    """A TLS session whose handshake is done."""

    @property
    def version(self) -> str | None:
        """The version of the protocol."""

    @property
    def cipher(self) -> str | None:
        """The cipher suite."""


def session_facts(session: TlsFacts | None) -> tuple[str, str]:
    """Version and cipher suite; empty without TLS."""
    return ("", "") if session is None else (session.version or "", session.cipher or "")


def leaf_prefix(ip: str, port: int, cid: int, *, websocket: bool) -> str:
    """`ip:port - lid:n`, or `lid_ws` for WebSocket."""
    return f"{f'[{ip}]' if ':' in ip else ip}:{port} - {'lid_ws' if websocket else 'lid'}:{cid}"


class LeafRoster:
    """Knows who is connected."""

    __slots__ = ("_peers",)

    def __init__(self) -> None:
        self._peers: dict[int, LeafPeer] = {}

    def __iter__(self) -> Iterator[LeafPeer]:
        return iter(tuple(self._peers.values()))

    def __len__(self) -> int:
        return len(self._peers)

    def find(self, cid: int) -> LeafPeer | None:
        """The connection with this number."""
        return self._peers.get(cid)

    def of_account(self, account: str) -> int:
        """How many connections an account has."""
        return sum(peer.account == account for peer in self._peers.values())

    def join(self, peer: LeafPeer) -> None:
        """A connection is up."""
        self._peers[peer.cid] = peer

    def leave(self, cid: int) -> LeafPeer | None:
        """A connection has ended; who it was."""
        return self._peers.pop(cid, None)

    def twin(self, peer: LeafPeer) -> LeafPeer | None:
        """The connection that the same server already has between the same accounts (reference: wire protocol 4.9)."""
        for known in self._peers.values():
            same = (known.name, known.cluster, known.account) == (peer.name, peer.cluster, peer.account)
            if same and not known.solicited and peer.remote_account and known.remote_account == peer.remote_account:
                return known
        return None

    def reaches_cluster(self, cluster: str, account: str) -> bool:
        """Whether some connection of the account already leads to that cluster."""
        return bool(cluster) and any(p.cluster == cluster and p.account == account for p in self._peers.values())
