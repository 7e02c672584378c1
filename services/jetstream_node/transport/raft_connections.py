"""Takes the Raft connections that the router has authenticated, and gives them to the engine.

A TLS session cannot move to another process. The two JetStream roles therefore start a new one on the same socket, and
each admits only the key that its router has accepted (`docs/design/raft.md#connections`).
"""

from __future__ import annotations

import socket
from typing import Final, NamedTuple

import trio
from msgspec.structs import replace

from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.engine.events import ConnectionClosed
from natsfleet.shared.engine.handover import TimeoutOverrides
from natsfleet.shared.engine.native import ForwardingEngine, TlsError
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.net.raft_handover import RAFT_ROLE, PassedConnection, RaftPeer, receive_connection
from natsfleet.shared.net.tls import TlsHandshakeError, build_tls_client, build_tls_server
from natsfleet.shared.role_link.dialer import REDIAL_S, LinkDialer
from natsfleet.shared.role_link.info import link_handover
from natsfleet.shared.system.reports import RaftConnection
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.lines import encode_operation

PING_INTERVAL_NS: Final = 1_000_000_000
PINGS_MAX: Final = 2
"""A connection that has output is closed when this many pings have gone unanswered."""
_UNCHECKED_HOST: Final = "raft"
"""The pinned key identifies the peer, so the name in the TLS handshake does not matter."""
_USUAL_ENDS: Final = (
    CloseReason.CLIENT_CLOSED,
    CloseReason.ROUTE_REMOVED,
    CloseReason.READ_ERROR,
    CloseReason.WRITE_ERROR,
)
"""These follow from a restart or a reload of one of the two nodes."""


class _Served(NamedTuple):
    scope: trio.CancelScope
    peer: RaftPeer


class RaftConnections:
    """`tls` is the cluster's current `tls` block, if it has one."""

    def __init__(self, dialer: LinkDialer, engine: ForwardingEngine, tls: TlsOptions | None, log: Logger) -> None:
        self._dialer = dialer
        self._engine = engine
        self._log = log
        self.tls = tls
        self._served: dict[int, _Served] = {}

    async def run(self, subject: str) -> None:
        """Take connections until cancelled. `subject` is the one on which this node receives Raft packets."""
        async with trio.open_nursery() as nursery:
            while True:
                try:
                    offer = self._dialer.dial(RAFT_ROLE)
                except OSError as error:
                    await trio.sleep(self._dialer.on_failed(error))
                    continue
                await trio.lowlevel.wait_readable(offer)
                if (passed := receive_connection(offer)) is not None:
                    nursery.start_soon(self._serve, offer, passed, subject, name="Raft connection")
                else:
                    offer.close()
                    await trio.sleep(REDIAL_S)

    async def _serve(self, offer: socket.socket, passed: PassedConnection, subject: str) -> None:
        peer = passed.peer
        with offer, passed.connection, Boundary(self._log, "a Raft connection"):
            stream = LayeredStream(trio.socket.from_stdlib_socket(passed.connection))
            try:
                await self._secure(stream, peer)
            except (TlsHandshakeError, TlsError, ValueError, OSError) as error:
                if isinstance(error, TlsHandshakeError) and error.is_disconnect:
                    # The peer restarts, reloads, or keeps another connection that was dialed at the same time.
                    self._log.info(f"JetStream: Raft connection to {peer.server_name} closed: {error}")
                else:
                    self._log.warn(f"JetStream: the routers relay Raft packets for {peer.server_name}: {error}")
                return
            fd, layers = stream.detach(peer.received)
            admission = replace(
                link_handover(cid := self._engine.next_cid(), kind="raft"),
                ping_interval_ns=PING_INTERVAL_NS,
                timeouts=TimeoutOverrides(ping_max=PINGS_MAX),
            )
            greeting = encode_operation("RS+", RAFT_ROLE, subject)
            self._engine.adopt(fd, admission, initial_output=greeting, received=layers.received, tls=layers.tls)
            self._log.info(f"JetStream: Raft connection to {peer.server_name} created")
            with trio.CancelScope() as scope:
                self._served[cid] = _Served(scope, peer)
                await trio.lowlevel.wait_readable(offer)
                self._engine.close(cid, CloseReason.ROUTE_REMOVED)

    async def _secure(self, stream: LayeredStream, peer: RaftPeer) -> None:
        if not peer.key_hash:
            return
        if self.tls is None:
            raise ValueError("the cluster's TLS settings have changed")
        pinned = replace(self.tls, verify=True, pinned_certs=(peer.key_hash,))
        if peer.was_dialed:
            session = build_tls_client(replace(pinned, insecure=True)).dial(_UNCHECKED_HOST)
        else:
            session = build_tls_server(pinned).accept()
        # The other router may first have to wait for its JetStream role.
        with stream.step_limit(2 * pinned.timeout_ns / 1e9):
            return await stream.start_tls(session)
        raise TlsHandshakeError("i/o timeout")

    def report(self) -> list[RaftConnection]:
        """Describe the connections that are in use."""
        return [
            RaftConnection(served.peer.server_name, view.cid, view.traffic.in_bytes, view.traffic.out_bytes)
            for view in self._engine.raft_connections()
            if (served := self._served.get(view.cid)) is not None
        ]

    def on_closed(self, event: ConnectionClosed) -> None:
        """Handle the end of a connection. The router then dials again."""
        scope, peer = self._served.pop(event.cid)
        scope.cancel()
        text = f"JetStream: Raft connection to {peer.server_name} closed: {event.reason.text}"
        (self._log.info if event.reason in _USUAL_ENDS else self._log.warn)(text)
