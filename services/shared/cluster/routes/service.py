"""Accepts and manages routes. `handshake` and `mesh` hold the protocol state.

Established routes are handed over to the `EngineRouteTransport`, which calls `on_info` and `on_closed`.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, Protocol, assert_never

import trio

from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.cluster.links.accept import accept_links
from natsfleet.shared.cluster.links.dial import Link, LinkError
from natsfleet.shared.cluster.links.handshake import (
    CheckPassword,
    Credentials,
    check_credentials,
)
from natsfleet.shared.cluster.links.handshake_io import (
    STEP_TIMEOUT_S,
    run_handshake,
    run_password_check,
)
from natsfleet.shared.cluster.routes.dialer import DialTarget, HandshakeResult, RouteDialer, RouteSettings, reject_peer
from natsfleet.shared.cluster.routes.engine_transport import EngineRouteTransport
from natsfleet.shared.cluster.routes.handshake import (
    AUTH_TIMEOUT,
    Established,
    InboundHandshake,
    RaftAgreed,
    duplicate_route,
)
from natsfleet.shared.cluster.routes.local_server import LocalServer
from natsfleet.shared.cluster.routes.mesh import Action, ClearInterest, Dial, Drop, Mesh, ResendInterest, SendLine
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.pool import PoolConfig, Rejection, RouteKey
from natsfleet.shared.cluster.routes.pool_connector import PoolConnector
from natsfleet.shared.cluster.routes.pooled_pins import PooledPins
from natsfleet.shared.cluster.routes.protocol import GOSSIP_DEFAULT, MalformedLineError, parse_info
from natsfleet.shared.cluster.routes.raft_connections import RaftConnections
from natsfleet.shared.cluster.routes.reload import diff_routes
from natsfleet.shared.config.urls import parse_route_url
from natsfleet.shared.net.tls import UNPINNED_TEXT
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

PROBE_TIMEOUT_S: Final = 2.0
"""Time for an existing route to answer a PING after its server opens a duplicate."""


class PeerObserver(Protocol):
    """Receives cluster membership changes. Implemented by the gateway service."""

    def on_peer_updated(self, peer: Peer) -> None:
        """Handle a new or updated peer. May be called when nothing changed."""

    def on_peer_left(self, server_id: str) -> None:
        """Handle the loss of the last route to a peer."""

    def on_gossip(self, fields: Mapping[str, Any]) -> None:
        """Handle gateway gossip from a peer."""


class RouteService:
    """Runs this server's routes. `on_change` is called when the cluster advertised to clients changes."""

    def __init__(
        self,
        mesh: Mesh,
        settings: RouteSettings,
        *,
        transport: EngineRouteTransport,
        on_change: Callable[[AdvertisedCluster], None],
        log: Logger,
    ) -> None:
        self.mesh = mesh
        self.gateways: PeerObserver | None = None
        self.on_routes: Callable[[], None] = lambda: None
        """Called when a route is established or closed."""
        self.on_refused: Callable[[CloseReason, str], None] = lambda reason, detail: None
        self._settings = settings
        self._transport = transport
        self._on_change = on_change
        self._log = log
        self._advertised = mesh.advertised_cluster
        self._pool_connector = PoolConnector(mesh)
        self._pooled_pins = PooledPins(mesh, transport)
        self.raft = RaftConnections(mesh, self._pool_connector, log)
        self.dialer = RouteDialer(
            mesh, settings, pool_connector=self._pool_connector, raft=self.raft, register=self._register, log=log
        )
        self._probed: set[int] = set()
        self.accepting = trio.CancelScope()
        """Cancel this to close the listener."""

    async def run(self, listener: socket.socket) -> None:
        """Accept inbound routes and dial the configured ones until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = self.raft.nursery = nursery
            self.dialer.add_routes(nursery, dict.fromkeys(self._settings.options.routes))
            with listener, self.accepting:
                await accept_links(
                    listener, self._handle_inbound, kind="route", log=self._log, on_refused=self.on_refused
                )
            await trio.sleep_forever()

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
        self._pooled_pins.on_left(peer)
        self._notify_gateways(peer.info.server_id)
        prefix = _prefix(peer)
        if detail:
            self._log.error(f"{prefix} - {detail}")
        self._log.info(f"{prefix} - Router connection closed: {reason.text} - Remote: {_name(peer)}")
        self.raft.close_unrouted()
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
        if settings.options != self._settings.options:
            self.raft.close_all()
        self._settings = settings
        self.dialer.reload(settings, removed=change.removed)
        for peer in self.mesh.peers:
            if peer.url in change.removed:
                self._log.info(f"Removed route nats://{parse_route_url(peer.url).address}")
        self._apply([*change.drops, *self.mesh.reload(local, pool_config)])
        self._pooled_pins.on_reload()
        self._transport.set_compression([peer.cid for peer in self.mesh.peers], settings.options.compression)
        for peer in change.recheck:
            self._nursery.start_soon(self._reauthenticate, peer)
        self.dialer.add_routes(self._nursery, change.added)
        self._pool_connector.notify()
        self._update_advertised()

    def _credentials(self) -> Credentials:
        options = self._settings.options
        return Credentials(user=options.user, password=options.password, alternate_password=options.alternate_password)

    async def _reauthenticate(self, peer: Peer) -> None:
        """Close an inbound route if its credentials are no longer valid."""
        credentials = self._credentials()
        if peer.connect is None or self._settings.tls.cert_auth is not None:
            return
        authorized = False
        with Boundary(self._log, "a route's password check"):
            check = check_credentials(credentials, peer.connect)
            authorized = await run_password_check(check) if isinstance(check, CheckPassword) else check
        # If another reload has changed the credentials meanwhile, it has started a check of its own.
        if not authorized and credentials == self._credentials() and self.mesh.get_connection(peer.cid) is not None:
            self._log.error(f"{_prefix(peer)} - authentication error")
            self._transport.close(peer.cid, CloseReason.AUTHENTICATION_FAILURE, errors.AUTHORIZATION_VIOLATION)

    # Connection setup.

    async def _handle_inbound(self, link: Link) -> CloseReason | None:
        credentials, options = self._credentials(), self._settings.options
        await self._settings.tls.accept(link.stream)
        handshake = InboundHandshake(
            self.mesh, expected=credentials, cert_authorized=self._settings.tls.authorize_certificate(link.stream.tls)
        )
        outcome = await run_handshake(
            link.stream,
            handshake,
            timeout_ns=options.auth_timeout_ns,
            rtt_thresholds_ns=options.compression.rtt_thresholds_ns,
        )
        if isinstance(outcome, RaftAgreed):
            if not self.mesh.knows(outcome.server_id):
                raise LinkError("a Raft connection needs a route to the same server")
            await self.raft.wait_for_offer()
            await link.stream.send(b"+OK\r\n")
            await self.raft.wait_for_offer()  # Another connection may have taken the offer meanwhile.
            if options == self._settings.options:
                self.raft.hand_over(link, outcome, was_dialed=False)
            return None
        if not isinstance(outcome, Established):
            if outcome is not None and outcome.rejection.duplicate_of:
                self._nursery.start_soon(self._probe, outcome.rejection)
            await reject_peer(link, outcome or AUTH_TIMEOUT, self._log)
            return (outcome or AUTH_TIMEOUT).rejection.reason
        await self._wait_for_outbound_dial(outcome.info.server_id, outcome.key)
        if credentials == self._credentials():
            self._register(link, outcome)
        else:  # The peer dials again and is checked against the new credentials.
            self._log.error(f"{link.address} - a reload has changed the credentials during the handshake")
        return None

    async def _wait_for_outbound_dial(self, server_id: str, key: RouteKey) -> None:
        """Resolve simultaneous dials; see `Mesh.has_to_wait`."""
        with trio.move_on_after(STEP_TIMEOUT_S):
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

    def _register(self, link: Link, established: Established, *, target: DialTarget | None = None) -> HandshakeResult:
        if not self._settings.tls.still_allows(link.stream.tls):
            self._log.error(f"{link.address} - {UNPINNED_TEXT}")
            return UNPINNED_TEXT
        if self.mesh.check_duplicate(established.info, established.key) is not None:
            # Another route with this key was established during the handshake.
            return duplicate_route(established.info)
        cid = self._transport.next_cid()
        peer = Peer(
            cid=cid,
            info=established.info,
            ip=link.ip,
            port=link.port,
            solicited=target is not None,
            explicit=target is not None and target.explicit,
            key=established.key,
            url=target.configured if target is not None else "",
            compression=established.compression,
            connect=established.connect,
        )
        with Boundary(self._log, "a route handshake", on_failure=partial(self._abort, cid)):
            actions = self.mesh.join(peer, dial_mode=target.gossip_mode if target is not None else GOSSIP_DEFAULT)
            self._log.info(f"{_prefix(peer)} - Route connection created")
            self._log.debug(f'{_prefix(peer)} - Registering remote route "{established.info.server_id}"')
            # Update the client INFO first, so it includes the peer by the time the peer sees the route.
            self._update_advertised()
            key = self.mesh.account_scope(established.info, established.key)
            fd, layers = link.stream.detach(established.rest)
            self._transport.hand_over(fd, layers, key, peer, headers=established.headers)
            self._pooled_pins.on_joined(peer, self._nursery)
            self._notify_gateways(established.info.server_id)
            self._apply(actions)
            self._pool_connector.notify()
            self.on_routes()
            return established
        return DESCRIPTION

    def _abort(self, cid: int) -> None:
        """Undo a failed registration, whether or not the engine has got the connection."""
        self._transport.close(cid, CloseReason.INTERNAL_ERROR)
        self.on_closed(cid, CloseReason.INTERNAL_ERROR, "")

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
