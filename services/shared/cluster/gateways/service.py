"""Accepts, dials and reconnects gateways. `remote_clusters` holds the protocol state.

Established connections are handed over to the `GatewayTransport`, which calls `on_info` and `on_closed`.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Callable, Mapping
from typing import Any, Final, assert_never

import trio

from services.shared.cluster.gateways.handshake import Established, InboundHandshake, OutboundHandshake
from services.shared.cluster.gateways.handshake_io import GatewayLayers, HandshakeResult, run_handshake, start_tls
from services.shared.cluster.gateways.protocol import parse_gateway_info, read_gateway_info
from services.shared.cluster.gateways.remote_clusters import (
    Action,
    ClusterPeer,
    Connection,
    Reject,
    RemoteClusters,
    SendLine,
    Solicit,
    SwitchInterestMode,
)
from services.shared.cluster.gateways.transport import GatewayTransport
from services.shared.cluster.routes.backoff import RETRY_S, ErrorReporting, retry_after_s
from services.shared.cluster.routes.handshake import Credentials, Failed
from services.shared.cluster.routes.handshake_io import format_socket_error, send_error
from services.shared.cluster.routes.peer import Peer
from services.shared.cluster.routes.pool import Rejection
from services.shared.cluster.routes.protocol import MalformedLineError
from services.shared.config.options.gateway import GatewayOptions
from services.shared.config.urls.routes import RouteUrl, parse_gateway_url
from services.shared.identity.passwords import is_bcrypt
from services.shared.net.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.quote import quote

DIAL_TIMEOUT_S: Final = 1.0
JITTER_S: Final = 0.1
HANDSHAKE_TIMEOUT_S: Final = 2.0

HANDSHAKES_MAX: Final = 256
"""Maximum concurrent inbound handshakes."""

_AUTH_TIMEOUT: Final = Failed(
    rejection=Rejection(reason=CloseReason.AUTHENTICATION_TIMEOUT, text=errors.AUTHENTICATION_TIMEOUT),
    text="authentication timeout",
)


class GatewayService:
    """Runs this server's gateway connections."""

    def __init__(
        self,
        clusters: RemoteClusters,
        options: GatewayOptions,
        *,
        transport: GatewayTransport,
        layers: GatewayLayers,
        reporting: ErrorReporting,
        log: Logger,
    ) -> None:
        self.clusters = clusters
        self._options = options
        self._credentials = Credentials(user=options.user, password=options.password)
        self._transport = transport
        self.layers = layers
        self._reporting = reporting
        self._log = log
        self._disconnected: dict[str, trio.Event] = {}
        self._handshakes = 0
        self.on_change: Callable[[], None] = lambda: None
        """Called after a connection is established or closed."""

    async def run(self, listener: socket.socket) -> None:
        """Accept inbound gateways and dial the configured ones until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for name in self.clusters.names:
                nursery.start_soon(self._maintain_outbound, name)
            while True:
                await trio.lowlevel.wait_readable(listener)
                try:
                    connection, address = listener.accept()
                except (BlockingIOError, ConnectionAbortedError):
                    continue
                except OSError as error:
                    self._log.error(f"Error accepting a gateway: {error}; trying again in {RETRY_S} s")
                    await trio.sleep(RETRY_S)
                    continue
                if self._handshakes >= HANDSHAKES_MAX:
                    connection.close()
                    continue
                connection.setblocking(False)
                nursery.start_soon(self._handle_inbound, connection, address[0].removeprefix("::ffff:"), address[1])

    # Transport callbacks.

    def on_info(self, cid: int, text: bytes) -> None:
        """Handle an INFO on an established connection."""
        try:
            info = parse_gateway_info(text)
        except MalformedLineError as error:
            self._log.error(f"{self.log_prefix(cid)} - Error processing gateway INFO: {error}")
            self._transport.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return
        self._apply(self.clusters.handle_info(cid, info))
        self._transport.resume_reading(cid)

    def on_closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """Handle a closed connection and return whether it was a gateway."""
        connection = self.clusters.leave(cid)
        if connection is None:
            return False
        prefix = _prefix(connection)
        if detail:
            self._log.error(f"{prefix} - {detail}")
        self._log.info(f"{prefix} - Gateway connection closed: {reason.text}")
        if connection.outbound and (disconnected := self._disconnected.pop(connection.name, None)) is not None:
            disconnected.set()
        self.on_change()
        return True

    def log_prefix(self, cid: int) -> str:
        """Return the connection's log prefix, or an empty string if it is not a gateway."""
        connection = self.clusters.get_connection(cid)
        return "" if connection is None else _prefix(connection)

    # Route callbacks.

    def on_peer_updated(self, peer: Peer) -> None:
        """Record a cluster peer's route and gateway URL."""
        url = peer.info.fields.get("gateway_url")
        cluster_peer = ClusterPeer(
            cid=peer.cid, server_name=peer.info.server_name, url=url if isinstance(url, str) else ""
        )
        self._apply(self.clusters.update_peer(peer.info.server_id, cluster_peer))

    def on_peer_left(self, server_id: str) -> None:
        """Handle the loss of the last route to a cluster peer."""
        self._apply(self.clusters.remove_peer(server_id))

    def on_gossip(self, fields: Mapping[str, Any]) -> None:
        """Handle gateway gossip from a cluster peer."""
        try:
            info = read_gateway_info(fields)
        except MalformedLineError as error:
            self._log.debug(f"Ignoring invalid gateway gossip: {error}")
            return
        self._apply(self.clusters.discover(info.gateway, info.urls))

    # Connection setup.

    async def _handle_inbound(self, connection: socket.socket, ip: str, port: int) -> None:
        credentials = self._credentials
        timeout_ns = self._options.auth_timeout_ns
        self._handshakes += 1
        self._log.info(f"{ip}:{port} - Processing inbound gateway connection")
        try:
            with connection:
                stream = LayeredStream(trio.socket.from_stdlib_socket(connection))
                layers = self.layers.default
                if failure := await start_tls(stream, layers.accept(), layers):
                    self._log.error(f"{ip}:{port} - {failure}")
                    return
                handshake = InboundHandshake(
                    self.clusters, expected=credentials, cert_authorized=layers.authorize_certificate(stream.tls)
                )
                outcome: HandshakeResult = _AUTH_TIMEOUT
                with trio.move_on_after(HANDSHAKE_TIMEOUT_S if timeout_ns is None else timeout_ns / 1e9):
                    outcome = await run_handshake(stream, handshake)
                match outcome:
                    case Established():
                        self._register(stream, outcome, outbound=False, ip=ip, port=port)
                    case Failed():
                        await self._reject(stream, outcome, f"{ip}:{port}")
                    case str():
                        self._log.debug(f"{ip}:{port} - Gateway connection lost during handshake: {outcome}")
                    case _:
                        assert_never(outcome)
        finally:
            self._handshakes -= 1

    async def _maintain_outbound(self, name: str) -> None:
        """Connect to a remote cluster, and reconnect whenever the connection is lost.

        An implicit gateway is dropped after `connect_retries` attempts, unless it has an inbound connection.
        """
        attempt, connected = 0, False
        while True:
            attempt += 1
            url = parse_gateway_url(random.choice(self.clusters.urls(name)))
            due = self._reporting.is_due(attempt, connected_before=connected)
            write = self._log.info if due else self._log.debug
            write(f"Connecting to {self._describe_target(name, url)} (attempt {attempt})")
            outcome = await self._dial(name, url)
            if isinstance(outcome, Established):
                attempt, connected = 0, True
                await self._wait_disconnected(name)
            else:
                text = outcome if isinstance(outcome, str) else outcome.text
                write = self._log.error if due else self._log.debug
                write(f"Error connecting to {self._describe_target(name, url)} (attempt {attempt}): {text}")
            explicit = self.clusters.is_configured(name)
            if not explicit and attempt > self._options.connect_retries and not self.clusters.has_inbound(name):
                self.clusters.forget(name)
                return
            wait_s = retry_after_s(attempt, backoff=self._options.connect_backoff) if attempt or explicit else 0
            await trio.sleep(wait_s + random.uniform(0, JITTER_S))

    async def _dial(self, name: str, url: RouteUrl) -> HandshakeResult:
        credentials = Credentials(user=url.user, password=url.password)
        if not url.user:
            # Never send a bcrypt hash as the password.
            credentials = Credentials() if is_bcrypt(self._credentials.password) else self._credentials
        handshake = OutboundHandshake(self.clusters, name=name, credentials=credentials)
        stream = None
        try:
            with trio.move_on_after(DIAL_TIMEOUT_S):
                stream = await trio.open_tcp_stream(url.host, url.port)
        except OSError as error:
            return f"dial tcp {url.address}: {format_socket_error(error)}"
        if stream is None:
            return f"dial tcp {url.address}: i/o timeout"
        self._log.info(f"Creating outbound gateway connection to {quote(name)}")
        outcome: HandshakeResult = "handshake timed out"
        try:
            with stream.socket:
                layers, layered = self.layers.for_cluster(name), LayeredStream(stream.socket)
                if failure := await start_tls(layered, layers.dial(url.host), layers):
                    return failure
                with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
                    outcome = await run_handshake(layered, handshake)
                    if isinstance(outcome, Established):
                        ip, port = stream.socket.getpeername()[:2]
                        self._register(layered, outcome, outbound=True, ip=ip, port=port)
                    elif isinstance(outcome, Failed):
                        await self._reject(layered, outcome, url.address)
        except OSError as error:
            return format_socket_error(error)
        return outcome

    def _register(self, stream: LayeredStream, established: Established, *, outbound: bool, ip: str, port: int) -> None:
        connection = Connection(
            cid=self._transport.next_cid(),
            name=established.name,
            outbound=outbound,
            info=established.info,
            ip=ip,
            port=port,
        )
        if outbound:
            self._disconnected[established.name] = trio.Event()
        actions = self.clusters.join(connection)
        side = "Outbound gateway connection to" if outbound else "Inbound gateway connection from"
        self._log.info(
            f"{_prefix(connection)} - {side} {quote(established.name)} ({established.info.server_id}) registered"
        )
        fd, layers = stream.detach(established.rest)
        self._transport.hand_over(fd, layers, connection)
        self._apply(actions)
        self.on_change()

    async def _reject(self, stream: LayeredStream, failed: Failed, address: str) -> None:
        self._log.error(f"{address} - {failed.text}")
        if failed.rejection.text:
            await send_error(stream, failed.rejection.text)

    async def _wait_disconnected(self, name: str) -> None:
        disconnected = self._disconnected.get(name)
        if disconnected is not None:
            await disconnected.wait()

    def _describe_target(self, name: str, url: RouteUrl) -> str:
        kind = "explicit" if self.clusters.is_configured(name) else "implicit"
        return f"{kind} gateway {quote(name)} ({url.address}) at {url.address}"

    def _apply(self, actions: list[Action]) -> None:
        for action in actions:
            match action:
                case SendLine():
                    self._transport.send_line(action.cid, action.line)
                case SwitchInterestMode():
                    self._transport.switch_interest_mode(action.cid, action.account, complete=action.complete)
                case Reject():
                    self._log.error(f"{self.log_prefix(action.cid)} - {action.text}")
                    self._transport.close(action.cid, action.reason, action.text)
                case Solicit():
                    self._nursery.start_soon(self._maintain_outbound, action.name)
                case _:
                    assert_never(action)


def _prefix(connection: Connection) -> str:
    return f"{connection.ip}:{connection.port} - gid:{connection.cid}"
