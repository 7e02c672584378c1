"""Accepts, dials and reconnects gateways. `remote_clusters` holds the protocol state.

Established connections are handed over to the `GatewayTransport`, which calls `on_info` and `on_closed`.
"""

from __future__ import annotations

import random
import socket
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, Protocol, TypeAlias, assert_never

import trio
from msgspec import Struct

from natsfleet.shared.cluster.gateways.handshake import Established, InboundHandshake, OutboundHandshake
from natsfleet.shared.cluster.gateways.protocol import parse_gateway_info, read_gateway_info
from natsfleet.shared.cluster.gateways.remote_clusters import (
    Action,
    ClusterPeer,
    Connection,
    Reject,
    RemoteClusters,
    Solicit,
    SwitchInterestMode,
)
from natsfleet.shared.cluster.links.accept import accept_links
from natsfleet.shared.cluster.links.dial import JITTER_S, RETRY_S, ErrorReporting, Link, dial, retry_after_s
from natsfleet.shared.cluster.links.handshake import (
    Credentials,
)
from natsfleet.shared.cluster.links.handshake_io import (
    TIMED_OUT,
    run_handshake,
    send_error,
)
from natsfleet.shared.cluster.links.tls import LinkTls
from natsfleet.shared.cluster.routes.handshake import AUTH_TIMEOUT, Failed
from natsfleet.shared.cluster.routes.mesh import SendLine
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.protocol import MalformedLineError
from natsfleet.shared.config.options.cluster import GatewayOptions
from natsfleet.shared.config.urls import RouteUrl, parse_gateway_url
from natsfleet.shared.engine.layers import Layers
from natsfleet.shared.identity.passwords import is_bcrypt
from natsfleet.shared.net.tls import UNPINNED_TEXT
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

MOVE_TIMEOUT_S: Final = 3.0
"""How long a node in lame duck mode waits for remote servers to leave, and how long they keep a replaced connection."""
MOVE_POLL_S: Final = 0.02

HandshakeResult: TypeAlias = Established | Failed | str
"""A handshake outcome, or an error message if the connection failed."""


class GatewayTransport(Protocol):
    """Owns established gateway connections."""

    def next_cid(self) -> int:
        """Allocate a connection ID."""

    def hand_over(self, fd: int, layers: Layers, connection: Connection) -> None:
        """Take ownership of a connection's socket and transport layers."""

    def send_line(self, cid: int, line: bytes) -> None:
        """Send a protocol line over a gateway or route connection."""

    def switch_interest_mode(self, cid: int, account: bytes, *, complete: bool) -> None:
        """Begin or complete an account's switch to interest-only mode."""

    def close(self, cid: int, reason: CloseReason, text: str = "") -> None:
        """Close a connection, first sending `text` as `-ERR` if set.

        `GatewayService.on_closed` is called afterwards.
        """

    def resume_reading(self, cid: int) -> None:
        """Resume reading after an INFO has been handled."""


class GatewayTls(Struct, frozen=True, kw_only=True):
    """The TLS settings for each configured cluster, and the default for inbound connections and discovered clusters."""

    default: LinkTls
    remotes: Mapping[str, LinkTls]

    def for_cluster(self, name: str) -> LinkTls:
        return self.remotes.get(name, self.default)


class GatewayService:
    """Runs this server's gateway connections."""

    def __init__(
        self,
        clusters: RemoteClusters,
        options: GatewayOptions,
        *,
        transport: GatewayTransport,
        tls: GatewayTls,
        reporting: ErrorReporting,
        log: Logger,
    ) -> None:
        self.clusters = clusters
        self._options = options
        self._credentials = Credentials(user=options.user, password=options.password)
        self._transport = transport
        self.tls = tls
        self._reporting = reporting
        self._log = log
        self._outbound_changed = trio.Event()
        self._dialed_in: dict[str, trio.Event] = {}
        """Set when a cluster has connected to this server since the last attempt to dial it began."""
        self.on_refused: Callable[[CloseReason, str], None] = lambda reason, detail: None
        self.on_change: Callable[[], None] = lambda: None
        """Called after a connection is established or closed."""
        self.accepting = trio.CancelScope()
        """Cancel this to close the listener."""

    async def run(self, listener: socket.socket) -> None:
        """Accept inbound gateways and dial the configured ones until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for name in self.clusters.names:
                nursery.start_soon(self._maintain_outbound, name)
            with listener, self.accepting:
                await accept_links(
                    listener, self._handle_inbound, kind="gateway", log=self._log, on_refused=self.on_refused
                )
            await trio.sleep_forever()

    def enter_lame_duck(self) -> None:
        """Ask the remote servers to connect to another node of this cluster."""
        self._apply(self.clusters.enter_lame_duck())

    async def wait_moved(self) -> None:
        """Wait a limited time for the remote servers that were asked to move. Those of nats-server stay."""
        with trio.move_on_after(MOVE_TIMEOUT_S):
            while self.clusters.has_movable_inbound():
                await trio.sleep(MOVE_POLL_S)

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
        if info.is_lame_duck:
            self._wake_dialers()

    def on_closed(self, cid: int, reason: CloseReason, detail: str) -> bool:
        """Handle a closed connection and return whether it was a gateway."""
        connection = self.clusters.leave(cid)
        if connection is None:
            return False
        prefix = _prefix(connection)
        if detail:
            self._log.error(f"{prefix} - {detail}")
        self._log.info(f"{prefix} - Gateway connection closed: {reason.text}")
        if connection.outbound:
            self._wake_dialers()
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

    async def _handle_inbound(self, link: Link) -> CloseReason | None:
        self._log.info(f"{link.address} - Processing inbound gateway connection")
        tls = self.tls.default
        await tls.accept(link.stream)
        handshake = InboundHandshake(
            self.clusters, expected=self._credentials, cert_authorized=tls.authorize_certificate(link.stream.tls)
        )
        outcome = await run_handshake(link.stream, handshake, timeout_ns=self._options.auth_timeout_ns)
        if isinstance(outcome, Established):
            self._register(link, outcome, outbound=False)
            return None
        await self._reject(link, failed := outcome or AUTH_TIMEOUT)
        return failed.rejection.reason

    async def _maintain_outbound(self, name: str) -> None:
        """Connect to a remote cluster, and reconnect whenever the connection is lost.

        An attempt covers all of its URLs. An implicit gateway is dropped after `connect_retries` attempts, unless it
        has an inbound connection.

        Replies are lost while only the inbound connection exists, so its arrival ends the wait for the next attempt.
        """
        attempt, connected, early_retry_due = 0, False, 0.0
        while True:
            attempt += 1
            self._dialed_in[name] = trio.Event()
            if await self._try_urls(
                name, attempt, is_reported=self._reporting.is_due(attempt, connected_before=connected)
            ):
                attempt, connected = 0, True
                await self._stay_connected(name)
                self._dialed_in[name] = trio.Event()
            explicit = self.clusters.is_configured(name)
            if not explicit and attempt > self._options.connect_retries and not self.clusters.has_inbound(name):
                self.clusters.forget(name)
                del self._dialed_in[name]
                return
            wait_s = retry_after_s(attempt, backoff=self._options.connect_backoff) if attempt or explicit else 0
            with trio.move_on_after(wait_s + random.uniform(0, JITTER_S)):
                await self._dialed_in[name].wait()
                # Two clusters that accept and then close each other's connections must not redial without a pause.
                await trio.sleep_until(early_retry_due)
                early_retry_due = trio.current_time() + RETRY_S

    async def _try_urls(self, name: str, attempt: int, *, is_reported: bool) -> bool:
        """Dial a cluster's URLs in random order, and return whether one has connected."""
        urls = self.clusters.urls(name)
        for url in map(parse_gateway_url, random.sample(urls, len(urls))):
            target = f"{self._describe_target(name, url)} (attempt {attempt})"
            (self._log.info if is_reported else self._log.debug)(f"Connecting to {target}")
            outcome: HandshakeResult = DESCRIPTION
            with Boundary(self._log, "a gateway handshake"):
                outcome = await self._dial(name, url)
            if isinstance(outcome, Established):
                return True
            text = outcome if isinstance(outcome, str) else outcome.text
            (self._log.error if is_reported else self._log.debug)(f"Error connecting to {target}: {text}")
        return False

    async def _dial(self, name: str, url: RouteUrl) -> HandshakeResult:
        connect = partial(self._connect, name, url)
        return await dial(url.host, url.port, connect, is_final=lambda outcome: isinstance(outcome, Established))

    async def _connect(self, name: str, url: RouteUrl, link: Link) -> HandshakeResult:
        credentials = Credentials(user=url.user, password=url.password)
        if not url.user:
            # Never send a bcrypt hash as the password.
            credentials = Credentials() if is_bcrypt(self._credentials.password) else self._credentials
        self._log.info(f"Creating outbound gateway connection to {quote(name)}")
        await self.tls.for_cluster(name).connect(link.stream, url.host)
        outcome = await run_handshake(link.stream, OutboundHandshake(self.clusters, name=name, credentials=credentials))
        if isinstance(outcome, Established):
            return self._register(link, outcome, outbound=True)
        # The search for another node also meets the one that is in lame duck mode.
        if outcome is not None and not outcome.rejection.duplicate_of:
            await self._reject(link, outcome)
        return outcome or TIMED_OUT

    def _register(self, link: Link, established: Established, *, outbound: bool) -> HandshakeResult:
        tls = self.tls.for_cluster(established.name) if outbound else self.tls.default
        if not tls.still_allows(link.stream.tls):
            self._log.error(f"{link.address} - {UNPINNED_TEXT}")
            return UNPINNED_TEXT
        connection = Connection(
            cid=self._transport.next_cid(),
            name=established.name,
            outbound=outbound,
            info=established.info,
            ip=link.ip,
            port=link.port,
        )
        if not outbound and established.name in self._dialed_in:
            self._dialed_in[established.name].set()
        with Boundary(self._log, "a gateway handshake", on_failure=partial(self._abort, connection.cid)):
            actions = self.clusters.join(connection)
            side = "Outbound gateway connection to" if outbound else "Inbound gateway connection from"
            self._log.info(
                f"{_prefix(connection)} - {side} {quote(established.name)} ({established.info.server_id}) registered"
            )
            fd, layers = link.stream.detach(established.rest)
            self._transport.hand_over(fd, layers, connection)
            self._apply(actions)
            self.on_change()
            return established
        return DESCRIPTION

    def _abort(self, cid: int) -> None:
        """Undo a failed registration, whether or not the engine has got the connection."""
        self._transport.close(cid, CloseReason.INTERNAL_ERROR)
        self.on_closed(cid, CloseReason.INTERNAL_ERROR, "")

    async def _reject(self, link: Link, failed: Failed) -> None:
        self._log.error(f"{link.address} - {failed.text}")
        await send_error(link.stream, failed.rejection.text)

    async def _stay_connected(self, name: str) -> None:
        """Return when the outbound connection is lost. Until then, replace each one whose server enters lame duck mode."""
        while (outbound := self.clusters.outbound(name)) is not None:
            changed = self._outbound_changed
            if not outbound.info.is_lame_duck:
                await changed.wait()
            elif await self._try_urls(name, 1, is_reported=False):
                self._nursery.start_soon(self._close_replaced, outbound.cid)
            else:
                with trio.move_on_after(RETRY_S):
                    await changed.wait()

    async def _close_replaced(self, cid: int) -> None:
        """The engine closes a replaced connection once its messages have arrived, unless the remote server hangs."""
        await trio.sleep(MOVE_TIMEOUT_S)
        if prefix := self.log_prefix(cid):
            self._log.warn(f"{prefix} - The move to another node of the remote cluster has timed out")
            self._transport.close(cid, CloseReason.CLIENT_CLOSED)

    def _wake_dialers(self) -> None:
        self._outbound_changed.set()
        self._outbound_changed = trio.Event()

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
