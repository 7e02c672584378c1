"""Client setup between accept and handover to the engine.

Only connections that need a TLS, PROXY or WebSocket handshake take this path. The engine accepts plain connections
itself (`docs/design/messages.md#connections`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Protocol

from msgspec.structs import replace

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.connections.connect_handler import ConnectHandler
from natsfleet.router.connections.counts import LOW_MEMORY
from natsfleet.router.connections.history import ClosedConnection, ClosedRing
from natsfleet.router.connections.info import encode_nonce
from natsfleet.router.connections.metadata import CONNECTION_TYPES, PendingClient, pending_metadata
from natsfleet.shared.engine.handover import WsOptions
from natsfleet.shared.engine.native import ForwardingEngine, TlsSession, WebsocketSession
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

if TYPE_CHECKING:
    from natsfleet.shared.net.layered_stream import LayeredStream


class Detachable(Protocol):
    """A socket that can release its file descriptor."""

    def detach(self) -> int:
        """Return the file descriptor and give up ownership of it."""


class LeafWebsocketHandler(Protocol):
    """Accepts leafnodes that connect to the WebSocket listener."""

    async def handle_websocket(self, stream: LayeredStream, ip: str, port: int, *, ws_compressed: bool) -> None:
        """Handle an inbound WebSocket leafnode. `ws_compressed` is true if the WebSocket compresses."""


class ClientSetup:
    """Prepares clients and hands them over to the engine.

    `leafnodes` is set if leafnodes are enabled. `on_handshake_failed` is called for clients that close before handover.
    """

    __slots__ = (
        "_clients_max",
        "_connect_handler",
        "_engine",
        "_engine_accepts",
        "_log",
        "_ring",
        "leafnodes",
        "low_memory_limit",
        "on_handshake_failed",
        "on_refused",
        "pinned_certs",
    )

    def __init__(
        self, *, engine: ForwardingEngine, connect_handler: ConnectHandler, ring: ClosedRing, log: Logger
    ) -> None:
        self.leafnodes: LeafWebsocketHandler | None = None
        self.on_handshake_failed: Callable[[ClosedConnection, bool], None] = lambda closed, is_harm: None
        self.on_refused: Callable[[CloseReason, str], None] = lambda reason, detail: None
        """Counts a failed TLS handshake."""
        self.pinned_certs: Mapping[ListenerKind, tuple[str, ...]] = {}
        """The current pins, which a reload may have changed since a handshake began."""
        self.low_memory_limit: int | None = None
        """The most clients that the router may have while the node is low on memory."""
        self._ring = ring
        self._engine = engine
        self._connect_handler = connect_handler
        self._log = log
        self._engine_accepts = True
        self._clients_max: int | None = None
        """An upper bound on the number of clients, known while all of them arrive through `hand_over`."""

    def on_listeners_changed(self, *, engine_accepts: bool) -> None:
        """Learn whether the engine accepts clients itself on any listener."""
        self._engine_accepts, self._clients_max = engine_accepts, None

    def create_client(
        self, listener: ListenerKind, ip: str, port: int, *, entropy: bytes, now_ns: int
    ) -> PendingClient:
        """Assign a connection ID and, if required, derive a nonce from `entropy`. `now_ns` is wall-clock time."""
        nonce = encode_nonce(entropy) if self._connect_handler.config.directory.nonce_required else b""
        client = PendingClient(
            cid=self._engine.next_cid(),
            listener=listener,
            connection_type=CONNECTION_TYPES[listener],
            ip=ip,
            port=port,
            nonce=nonce,
            started_ns=now_ns,
        )
        if self._log.debug_enabled:
            self._log.debug(f"{client.log_prefix} - Client connection created")
        return client

    def with_tls(self, client: PendingClient, session: TlsSession) -> PendingClient:
        """Return the client with the details of its established TLS session."""
        certificate = None
        der = session.peer_certificate_der
        if der is not None and self._connect_handler.config.directory.listeners[client.listener].map_certificates:
            # Lazy import: the X.509 library is large and only needed with `verify_and_map`.
            from natsfleet.shared.identity.certificates import parse_certificate

            certificate = parse_certificate(der)
        return replace(
            client, certificate=certificate, tls_version=session.version or "", tls_cipher=session.cipher or ""
        )

    def initial_info(self, client: PendingClient) -> bytes:
        """Encode the client's first INFO. An MQTT client gets none."""
        if client.listener is ListenerKind.MQTT:
            return b""
        template = self._connect_handler.config.templates[client.listener]
        return template.initial(
            client_id=client.cid, client_ip=client.ip, nonce=client.nonce, inside_tls=client.tls_first
        )

    def record_failure(self, client: PendingClient, reason: CloseReason, *, now_ns: int, is_harm: bool = True) -> None:
        """Count and record a client that closed before handover. `now_ns` is wall-clock time."""
        self._log.debug(f"{client.log_prefix} - Client connection closed: {reason.text}")
        closed = ClosedConnection(
            cid=client.cid,
            account=None,
            reason=reason,
            stopped_ns=now_ns,
            metadata=pending_metadata(client).encode(),
            subscriptions=[],
        )
        self._ring.add_handshake_failure(closed)
        self.on_handshake_failed(closed, is_harm)

    async def hand_over_leaf(self, stream: LayeredStream, client: PendingClient, websocket: WsOptions) -> None:
        """Pass an upgraded WebSocket connection to the leafnode service."""
        assert self.leafnodes is not None, "leafnode upgrade accepted while leafnodes are disabled"
        stream.start_websocket(WebsocketSession(websocket))
        await self.leafnodes.handle_websocket(stream, client.auth_ip, client.port, ws_compressed=websocket.compress)

    def hand_over(
        self,
        connection: Detachable,
        client: PendingClient,
        *,
        info_line: bytes,
        received: bytes = b"",
        tls: TlsSession | None = None,
        websocket: WsOptions | None = None,
    ) -> None:
        """Hand the connection over to the engine, and close it with -ERR if it exceeds `max_connections`."""
        handover = self._connect_handler.register(client)
        self._engine.adopt(
            connection.detach(),
            handover,
            initial_output=info_line,
            received=received,
            websocket=websocket,
            tls=tls,
        )
        if self._is_over_limit():
            self._log.error(f"{client.log_prefix} - maximum connections exceeded")
            self._engine.close(
                client.cid, CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED, errors.MAXIMUM_CONNECTIONS_EXCEEDED
            )
        elif self.low_memory_limit is not None and self._engine.totals().conns > self.low_memory_limit:
            self._log.error(f"{client.log_prefix} - {LOW_MEMORY}")
            self._engine.close(client.cid, CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED, LOW_MEMORY)

    def _is_over_limit(self) -> bool:
        """Count one more client. Ask the engine only near the limit, because that waits for the forwarding thread."""
        limit = self._connect_handler.config.max_connections
        if self._clients_max is not None and self._clients_max < limit:
            self._clients_max += 1
            return False
        counts = self._engine.count_clients_by_router()
        clients = sum(counts)
        # The number can be predicted only if every client of the node passes through here.
        self._clients_max = None if self._engine_accepts or len(counts) > 1 else clients
        return clients > limit
