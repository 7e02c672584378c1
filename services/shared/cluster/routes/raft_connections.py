"""Opens a Raft connection to each server of the cluster, and passes it to this node's JetStream role.

The routers relay Raft's packets whenever there is no such connection (`docs/design/raft.md#connections`).
"""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, TypeAlias

import trio

from natsfleet.shared.cluster.compression import is_s2_mode
from natsfleet.shared.cluster.links.dial import JITTER_S, RETRY_MAX_S, RETRY_S, Link, LinkError, retry_after_s
from natsfleet.shared.cluster.routes.handshake import RaftAgreed
from natsfleet.shared.cluster.routes.mesh import Mesh
from natsfleet.shared.cluster.routes.pool_connector import PoolConnector
from natsfleet.shared.engine.native import spki_sha256
from natsfleet.shared.net.raft_handover import RECEIVED_BYTES_MAX, RaftPeer, pass_connection
from natsfleet.shared.telemetry.log import Logger

OFFER_TIMEOUT_S: Final = 1.5
"""How long a connection waits for a JetStream role that is starting. The dialing side waits 2 s for its +OK."""
FAILURES_BEFORE_WARNING: Final = 3
"""Fewer dials fail while a peer restarts its JetStream role or reloads."""

DialRaft: TypeAlias = Callable[[], Awaitable[str]]
"""Dials a server and hands the connection over. Returns why that has failed, or an empty string."""


class _Held(NamedTuple):
    scope: trio.CancelScope
    """Cancelling it closes the connection."""
    is_preferred: bool
    """Whether the server with the smaller ID has dialed it."""


class RaftConnections:
    """Tracks the connections that the JetStream role has. `changes` is notified when one of them begins or ends."""

    def __init__(self, mesh: Mesh, changes: PoolConnector, log: Logger) -> None:
        self._mesh = mesh
        self._changes = changes
        self._log = log
        self._offer: socket.socket | None = None
        self._servers: dict[str, _Held] = {}
        """The connections, by the ID of the server at their other end."""
        self._reloaded = trio.Event()
        self._dialed: set[str] = set()
        self.nursery: trio.Nursery | None = None

    def add_offer(self, fd: int) -> None:
        """Take the role link on which the JetStream role waits for its next connection."""
        if self._offer is not None:
            self._offer.close()
        self._offer = socket.socket(fileno=fd)
        self._offer.setblocking(False)
        self._changes.notify()

    async def maintain(self, server_id: str, dial: DialRaft) -> None:
        """Keep a connection to a server until cancelled."""
        while server_id in self._dialed:  # Another URL leads to the same server.
            await self._changes.wait()
        self._dialed.add(server_id)
        try:
            await self._dial_forever(server_id, dial)
        finally:
            self._dialed.discard(server_id)
            self._changes.notify()

    async def _dial_forever(self, server_id: str, dial: DialRaft) -> None:
        # If both servers dial, the one with the larger ID leaves the other one time to succeed.
        courtesy_s = RETRY_S if self._mesh.server_id > server_id else 0
        attempts = failures = 0
        while True:
            while not self._is_wanted(server_id):
                await self._changes.wait()
            await trio.sleep(courtesy_s)
            if not self._is_wanted(server_id):
                continue
            began = trio.current_time()
            failure = await dial()
            failures = failures + 1 if failure and server_id not in self._servers else 0
            if failures == FAILURES_BEFORE_WARNING and (route := self._mesh.control_route(server_id)) is not None:
                self._log.warn(f"The routers relay Raft packets for {route.info.server_name}: {failure}")
            elif failure:
                self._log.debug(f"Failed to open a Raft connection to {server_id}: {failure}")
            while server_id in self._servers:
                await self._changes.wait()
            attempts = attempts + 1 if trio.current_time() < began + RETRY_MAX_S else 0
            with trio.move_on_after(retry_after_s(attempts, backoff=True) + random.uniform(0, JITTER_S)):
                await self._reloaded.wait()
                attempts = failures = 0

    def _is_wanted(self, server_id: str) -> bool:
        """A compressed route keeps the relay, because its operator wants to save bytes."""
        route = self._mesh.control_route(server_id)
        is_possible = route is not None and route.info.accepts_raft and not is_s2_mode(route.compression)
        return is_possible and self._offer is not None and server_id not in self._servers

    async def wait_for_offer(self) -> None:
        """Raise LinkError if the JetStream role does not get ready for a connection."""
        with trio.move_on_after(OFFER_TIMEOUT_S):
            while self._offer is None:
                await self._changes.wait()
            return
        raise LinkError("the JetStream role takes no Raft connection")

    def hand_over(self, link: Link, agreed: RaftAgreed, *, was_dialed: bool) -> None:
        """Call this directly after `wait_for_offer`. Raise LinkError or OSError if the connection cannot be passed."""
        route, tls, offer = self._mesh.control_route(agreed.server_id), link.stream.tls, self._offer
        if route is None or offer is None or self.nursery is None:
            raise LinkError("the route has closed during the handshake")
        if len(agreed.rest) > (RECEIVED_BYTES_MAX if tls is None else 0):
            raise LinkError("the peer has sent data before its Raft connection was agreed")
        # If both servers have dialed at once, both keep the preferred connection, in whichever order they see the two.
        is_preferred = was_dialed == (self._mesh.server_id < agreed.server_id)
        if (earlier := self._servers.get(agreed.server_id)) is not None and earlier.is_preferred and not is_preferred:
            return
        peer = RaftPeer(
            server_name=route.info.server_name,
            was_dialed=was_dialed,
            # The JetStream role admits no certificate for a hash of zeros.
            key_hash="" if tls is None else (spki_sha256(tls.peer_certificate_der or b"") or bytes(32)).hex(),
            received=agreed.rest,
        )
        self._offer = None
        fd, _ = link.stream.detach(b"")
        try:
            pass_connection(offer, fd, peer)
        except OSError:
            offer.close()
            raise
        finally:
            os.close(fd)
        if earlier is not None:
            earlier.scope.cancel()
        self._servers[agreed.server_id] = held = _Held(trio.CancelScope(), is_preferred)
        self.nursery.start_soon(self._hold, offer, agreed.server_id, held)

    async def _hold(self, offer: socket.socket, server_id: str, held: _Held) -> None:
        with offer, held.scope:
            await trio.lowlevel.wait_readable(offer)
        if self._servers.get(server_id) is held:
            del self._servers[server_id]
            self._changes.notify()

    def close_unrouted(self) -> None:
        """Close the connections to the servers whose last route has closed."""
        for server_id, held in self._servers.items():
            if not self._mesh.knows(server_id):
                held.scope.cancel()

    def close_all(self) -> None:
        """Have all peers authenticate again after a reload, which may also have repaired what made dials fail."""
        for held in self._servers.values():
            held.scope.cancel()
        self._reloaded.set()
        self._reloaded = trio.Event()
