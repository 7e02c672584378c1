"""Accepts and manages routes. `handshake` and `mesh` hold the protocol state.

Established routes are handed over to the `RouteTransport`, which calls `on_info` and `on_closed`.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final, assert_never

import trio

from services.shared.cluster.advertised import AdvertisedCluster
from services.shared.cluster.routes.actions import Action, ClearInterest, Dial, Drop, ResendInterest, SendLine
from services.shared.cluster.routes.backoff import RETRY_S
from services.shared.cluster.routes.dialer import DialTarget, RouteDialer, RouteSettings
from services.shared.cluster.routes.handshake import (
    CheckPassword,
    Credentials,
    Established,
    Failed,
    InboundHandshake,
    check_credentials,
    duplicate_route,
)
from services.shared.cluster.routes.handshake_io import (
    HANDSHAKE_TIMEOUT_S,
    HandshakeResult,
    reject_peer,
    run_handshake,
    run_password_check,
    start_tls,
)
from services.shared.cluster.routes.local_server import LocalServer
from services.shared.cluster.routes.mesh import Mesh
from services.shared.cluster.routes.peer import Peer
from services.shared.cluster.routes.pool import PoolConfig, Rejection, RouteKey
from services.shared.cluster.routes.pool_connector import PoolConnector
from services.shared.cluster.routes.protocol import GOSSIP_DEFAULT, MalformedLineError, parse_info
from services.shared.cluster.routes.reload import diff_routes
from services.shared.cluster.routes.transport import PeerObserver, RouteTransport
from services.shared.config.urls.routes import parse_route_url
from services.shared.net.layered_stream import LayeredStream
from services.shared.telemetry.log import Logger
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason

PROBE_TIMEOUT_S: Final = 2.0
"""Time for an existing route to answer a PING after its server opens a duplicate."""

HANDSHAKES_MAX: Final = 256
"""Maximum concurrent inbound handshakes."""

_AUTH_TIMEOUT: Final = Failed(
    rejection=Rejection(reason=CloseReason.AUTHENTICATION_TIMEOUT, text=errors.AUTHENTICATION_TIMEOUT),
    text="authentication timeout",
)


class RouteService:
    """Runs this server's routes. `on_change` is called when the cluster advertised to clients changes."""

    def __init__(
        self,
        mesh: Mesh,
        settings: RouteSettings,
        *,
        transport: RouteTransport,
        on_change: Callable[[AdvertisedCluster], None],
        log: Logger,
    ) -> None:
        self.mesh = mesh
        self.gateways: PeerObserver | None = None
        self.on_routes: Callable[[], None] = lambda: None
        """Called when a route is established or closed."""
        self._settings = settings
        self._transport = transport
        self._on_change = on_change
        self._log = log
        self._advertised = mesh.advertised_cluster
        self._pool_connector = PoolConnector(mesh)
        self.dialer = RouteDialer(mesh, settings, pool_connector=self._pool_connector, register=self._register, log=log)
        self._probed: set[int] = set()
        self._handshakes = 0

    async def run(self, listener: socket.socket) -> None:
        """Accept inbound routes and dial the configured ones until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self.dialer.add_routes(nursery, dict.fromkeys(self._settings.options.routes))
            while True:
                await trio.lowlevel.wait_readable(listener)
                try:
                    connection, address = listener.accept()
                except (BlockingIOError, ConnectionAbortedError):
                    continue
                except OSError as error:
                    self._log.error(f"Error accepting a route: {error}; trying again in {RETRY_S} s")
                    await trio.sleep(RETRY_S)
                    continue
                if self._handshakes >= HANDSHAKES_MAX:
                    connection.close()
                    continue
                connection.setblocking(False)
                nursery.start_soon(self._handle_inbound, connection, address[0].removeprefix("::ffff:"), address[1])

    # Transport callbacks.

    def on_info(self, cid: int, text: bytes) -> None:
        """Handle an INFO on an established route."""
        try:
            info = parse_info(text)
        except MalformedLineError as error:
            self._log.error(f"rid:{cid} - Error processing route INFO: {error}")
            self._transport.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return
        if self.gateways is not None and info.fields.get("gateway_cmd"):
            self.gateways.on_gossip(info.fields)
        self._apply(self.mesh.handle_info(cid, info))
        self._notify_gateways(info.server_id)
        self._transport.resume_reading(cid)
        self._update_advertised()

    def on_closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """Handle a closed connection and return whether it was a route."""
        peer = self.mesh.leave(cid)
        if peer is None:
            return False
        self._notify_gateways(peer.info.server_id)
        prefix = _prefix(peer)
        if detail:
            self._log.error(f"{prefix} - {detail}")
        self._log.info(f"{prefix} - Router connection closed: {reason.text} - Remote: {_name(peer)}")
        self._pool_connector.notify()
        self._update_advertised()
        self.on_routes()
        return True

    def log_prefix(self, cid: int) -> str:
        """Return the connection's log prefix, or an empty string if it is not a route."""
        peer = self.mesh.get_connection(cid)
        return "" if peer is None else _prefix(peer)

    def _notify_gateways(self, server_id: str) -> None:
        """Report a peer's current state to the gateway service."""
        if self.gateways is None:
            return
        peer = self.mesh.control_route(server_id)
        if peer is None:
            self.gateways.on_peer_left(server_id)
        else:
            self.gateways.on_peer_updated(peer)

    def enter_lame_duck(self) -> None:
        """Announce lame duck mode to all peers."""
        self._apply(self.mesh.enter_lame_duck())

    def reload(self, local: LocalServer, pool_config: PoolConfig, settings: RouteSettings) -> None:
        """Apply reloaded cluster options."""
        change = diff_routes(old=self._settings.options, new=settings.options, peers=self.mesh.peers)
        self._settings = settings
        self.dialer.reload(settings, removed=change.removed)
        for peer in self.mesh.peers:
            if peer.url in change.removed:
                self._log.info(f"Removed route nats://{parse_route_url(peer.url).address}")
        self._apply([*change.drops, *self.mesh.reload(local, pool_config)])
        self._transport.set_compression([peer.cid for peer in self.mesh.peers], settings.options.compression)
        for peer in change.recheck:
            self._nursery.start_soon(self._reauthenticate, peer)
        self.dialer.add_routes(self._nursery, change.added)
        self._pool_connector.notify()
        self._update_advertised()

    async def _reauthenticate(self, peer: Peer) -> None:
        """Close an inbound route if its credentials are no longer valid."""
        credentials = Credentials(user=self._settings.options.user, password=self._settings.options.password)
        if peer.connect is None or self._settings.layers.cert_auth is not None:
            return
        authorized = check_credentials(credentials, peer.connect)
        if isinstance(authorized, CheckPassword):
            authorized = await run_password_check(authorized)
        if not authorized and self.mesh.get_connection(peer.cid) is not None:
            self._log.error(f"{_prefix(peer)} - authentication error")
            self._transport.close(peer.cid, CloseReason.AUTHENTICATION_FAILURE, errors.AUTHORIZATION_VIOLATION)

    # Connection setup.

    async def _handle_inbound(self, connection: socket.socket, ip: str, port: int) -> None:
        credentials = Credentials(user=self._settings.options.user, password=self._settings.options.password)
        timeout_ns = self._settings.options.auth_timeout_ns
        self._handshakes += 1
        try:
            with connection:
                stream = LayeredStream(trio.socket.from_stdlib_socket(connection))
                failure = await start_tls(stream, self._settings.layers.accept(), self._settings.layers)
                if failure:
                    self._log.error(f"{ip}:{port} - {failure}")
                    return
                handshake = InboundHandshake(
                    self.mesh,
                    expected=credentials,
                    cert_authorized=self._settings.layers.authorize_certificate(stream.tls),
                )
                outcome: HandshakeResult = _AUTH_TIMEOUT
                with trio.move_on_after(HANDSHAKE_TIMEOUT_S if timeout_ns is None else timeout_ns / 1e9):
                    outcome = await run_handshake(stream, handshake, self._settings.layers)
                match outcome:
                    case Established():
                        await self._wait_for_outbound_dial(outcome.info.server_id, outcome.key)
                        self._register(stream, outcome, ip=ip, port=port)
                    case Failed():
                        if outcome.rejection.duplicate_of:
                            self._nursery.start_soon(self._probe, outcome.rejection)
                        await reject_peer(stream, outcome, f"{ip}:{port}", self._log)
                    case str():
                        self._log.debug(f"{ip}:{port} - Route connection lost during handshake: {outcome}")
                    case _:
                        assert_never(outcome)
        finally:
            self._handshakes -= 1

    async def _wait_for_outbound_dial(self, server_id: str, key: RouteKey) -> None:
        """Resolve simultaneous dials; see `Mesh.has_to_wait`."""
        with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
            while self.mesh.has_to_wait(server_id, key):
                await self._pool_connector.wait()

    async def _probe(self, rejection: Rejection) -> None:
        """Ping the existing route after rejecting a duplicate, and close it if it is stale."""
        peer = self.mesh.get_route(rejection.duplicate_of, rejection.key)
        if peer is None or peer.cid in self._probed:
            return
        self._probed.add(peer.cid)
        try:
            before = self._transport.last_received_ns(peer.cid)
            self._transport.send_line(peer.cid, b"PING\r\n")
            await trio.sleep(PROBE_TIMEOUT_S)
            if before and self._transport.last_received_ns(peer.cid) == before:
                self._transport.close(peer.cid, CloseReason.STALE_CONNECTION)
        finally:
            self._probed.discard(peer.cid)

    def _register(
        self, stream: LayeredStream, established: Established, *, ip: str, port: int, target: DialTarget | None = None
    ) -> HandshakeResult:
        if self.mesh.check_duplicate(established.info, established.key) is not None:
            # Another route with this key was established during the handshake.
            return duplicate_route(established.info)
        cid = self._transport.next_cid()
        peer = Peer(
            cid=cid,
            info=established.info,
            ip=ip,
            port=port,
            solicited=target is not None,
            explicit=target is not None and target.explicit,
            key=established.key,
            url=target.configured if target is not None else "",
            compression=established.compression,
            connect=established.connect,
        )
        actions = self.mesh.join(peer, dial_mode=target.gossip_mode if target is not None else GOSSIP_DEFAULT)
        self._log.info(f"{_prefix(peer)} - Route connection created")
        self._log.debug(f'{_prefix(peer)} - Registering remote route "{established.info.server_id}"')
        # Update the client INFO first, so it includes the peer by the time the peer sees the route.
        self._update_advertised()
        key = self.mesh.account_scope(established.info, established.key)
        fd, layers = stream.detach(established.rest)
        self._transport.hand_over(fd, layers, key, peer, headers=established.headers)
        self._notify_gateways(established.info.server_id)
        self._apply(actions)
        self._pool_connector.notify()
        self.on_routes()
        return established

    def _apply(self, actions: list[Action]) -> None:
        for action in actions:
            match action:
                case SendLine():
                    self._transport.send_line(action.cid, action.line)
                case ResendInterest():
                    self._transport.resend_interest(action.cid)
                case Drop():
                    self._transport.close(action.cid, action.reason)
                case ClearInterest():
                    self._transport.forget_interest(action.cid, action.account)
                case Dial():
                    self._nursery.start_soon(self.dialer.dial_implicit, action)
                case _:
                    assert_never(action)

    def _update_advertised(self) -> None:
        advertised = self.mesh.advertised_cluster
        if advertised != self._advertised:
            if advertised.name != self._advertised.name:
                self._log.info(f"Cluster name updated to {advertised.name}")
            self._advertised = advertised
            self._on_change(advertised)


def _name(peer: Peer) -> str:
    return peer.info.server_name or peer.info.server_id


def _prefix(peer: Peer) -> str:
    return f"{peer.ip}:{peer.port} - rid:{peer.cid}"
