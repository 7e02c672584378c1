"""State of an inbound leafnode connection until it has authenticated."""

from __future__ import annotations

from msgspec import Struct

from services.router.auth.authenticate import AuthContext
from services.router.auth.directory import ConnectionType, ListenerKind
from services.router.connections.metadata import ConnectionMetadata
from services.router.leafnodes.registry import build_leaf_metadata, leaf_prefix
from services.shared.identity.certificates import PeerCertificate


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
