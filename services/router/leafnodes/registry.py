"""The leafnode connections: the inbound ones that have yet to authenticate, and the registry of established ones."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import ConnectionType, ListenerKind
from natsfleet.router.auth.result import AuthContext
from natsfleet.router.connections.counts import ConnectionCounts, Count
from natsfleet.router.connections.metadata import ConnectionMetadata
from natsfleet.router.leafnodes.duplicates import Site, SiteName
from natsfleet.shared.engine.native import TlsSession
from natsfleet.shared.identity.certificates import PeerCertificate


class LeafPeer(Struct, frozen=True, kw_only=True):
    """A leafnode connection. `spoke` is true if the peer is the hub. `started_ns` is wall-clock time.

    `remote_account` is the peer's name for the account, if it sent one. `compression` is the mode reported if the
    connection is uncompressed. `version` is the leafnode's server version, and `tls` is (version, cipher suite).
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
    member: str = ""
    """The server's own name, if it belongs to a clustered site. `name` is then that of the site."""

    @property
    def log_prefix(self) -> str:
        return leaf_prefix(self.ip, self.port, self.cid, websocket=self.websocket)

    @property
    def remote_name(self) -> str:
        """The peer's server name, falling back to its ID."""
        return self.name or self.server_id

    @property
    def site(self) -> Site:
        # The servers of a clustered site are no duplicates of each other. No real cluster has a space in its name.
        cluster = f"{self.cluster} {self.member}" if self.member else self.cluster
        return Site(SiteName(self.account, cluster, self.name), self.server_id, self.ip)

    @property
    def metadata(self) -> ConnectionMetadata:
        """Metadata for `connz`, in the same format as for clients. A hub's name and version are omitted."""
        metadata = build_leaf_metadata(
            ip=self.ip, port=self.port, started_ns=self.started_ns, websocket=self.websocket, tls=self.tls
        )
        return replace(
            metadata,
            account=self.account,
            name="" if self.solicited else self.name,
            version="" if self.solicited else self.version,
            user=self.user,
        )


def build_leaf_metadata(
    *, ip: str, port: int, started_ns: int, websocket: bool, tls: tuple[str, str]
) -> ConnectionMetadata:
    """Build the metadata common to all leafnode connections."""
    kind = ConnectionType.LEAFNODE_WS if websocket else ConnectionType.LEAFNODE
    version, suite = tls
    return ConnectionMetadata(
        ip=ip, port=port, started_ns=started_ns, connection_type=kind, tls_version=version, tls_cipher=suite
    )


def describe_tls(session: TlsSession | None) -> tuple[str, str]:
    """Return the TLS version and cipher suite, or empty strings without TLS."""
    return ("", "") if session is None else (session.version or "", session.cipher or "")


def leaf_prefix(ip: str, port: int, cid: int, *, websocket: bool) -> str:
    """Format the log prefix `ip:port - lid:n`, using `lid_ws` for WebSocket."""
    return f"{f'[{ip}]' if ':' in ip else ip}:{port} - {'lid_ws' if websocket else 'lid'}:{cid}"


class LeafRegistry:
    """Established leafnode connections, keyed by connection ID."""

    __slots__ = ("_counts", "_peers")

    def __init__(self, counts: ConnectionCounts) -> None:
        self._counts = counts
        self._peers: dict[int, LeafPeer] = {}

    def __iter__(self) -> Iterator[LeafPeer]:
        return iter(tuple(self._peers.values()))

    def find(self, cid: int) -> LeafPeer | None:
        return self._peers.get(cid)

    def count(self, account: str) -> int:
        """Return the number of leafnode connections in an account, on all servers."""
        return self._counts.everywhere(account).leafnodes

    def add(self, peer: LeafPeer) -> None:
        self._peers[peer.cid] = peer
        self._counts.local.add(peer.account, Count(leafnodes=1))

    def remove(self, cid: int) -> LeafPeer | None:
        """Remove and return a connection, if it is registered."""
        if (peer := self._peers.pop(cid, None)) is not None:
            self._counts.local.add(peer.account, Count(leafnodes=-1))
        return peer

    def find_duplicate(self, peer: LeafPeer) -> LeafPeer | None:
        """Return an existing inbound connection from the same server for the same pair of accounts."""
        for existing in self._peers.values():
            same = (existing.name, existing.cluster, existing.account) == (peer.name, peer.cluster, peer.account)
            if (
                same
                and existing.member == peer.member
                and not existing.solicited
                and peer.remote_account
                and existing.remote_account == peer.remote_account
            ):
                return existing
        return None

    def is_hub_of(self, cluster: str, account: str) -> bool:
        """Return whether a leafnode of `cluster` has connected to this server in the account."""
        inbound = (peer for peer in self._peers.values() if not peer.solicited and not peer.spoke)
        return bool(cluster) and any(peer.cluster == cluster and peer.account == account for peer in inbound)

    def has_same_hub(self, new: LeafPeer) -> bool:
        """Return whether another remote joins the same two accounts with the same cluster, doubling each message."""
        link = new.cluster, new.account, new.remote_account
        return bool(new.cluster) and any((p.cluster, p.account, p.remote_account) == link for p in self._peers.values())


class TransportInfo(Struct, frozen=True, kw_only=True):
    """A connection's transport. `tls` is (version, cipher suite); `certificate` is set only with `verify_and_map`."""

    websocket: bool = False
    tls: tuple[str, str] = ("", "")
    certificate_der: bytes | None = None
    certificate: PeerCertificate | None = None


class PendingLeaf(Struct, frozen=True, kw_only=True):
    """An unauthenticated leafnode and its claimed identity. `started_ns` is wall-clock time."""

    cid: int
    ip: str
    port: int
    nonce: bytes
    started_ns: int
    transport: TransportInfo
    user: str = ""
    name: str = ""
    version: str = ""

    @property
    def log_prefix(self) -> str:
        return leaf_prefix(self.ip, self.port, self.cid, websocket=self.transport.websocket)

    @property
    def auth_context(self) -> AuthContext:
        transport = self.transport
        return AuthContext(
            listener=ListenerKind.LEAF,
            connection_type=ConnectionType.LEAFNODE_WS if transport.websocket else ConnectionType.LEAFNODE,
            nonce=self.nonce,
            remote_ip=self.ip,
            certificate=transport.certificate,
            tls=bool(transport.tls[0]),
            cid=self.cid,
            tls_version=transport.tls[0],
            tls_cipher=transport.tls[1],
        )

    @property
    def metadata(self) -> ConnectionMetadata:
        """The metadata that `connz` reports after the connection closes."""
        transport = self.transport
        return build_leaf_metadata(
            ip=self.ip, port=self.port, started_ns=self.started_ns, websocket=transport.websocket, tls=transport.tls
        )
