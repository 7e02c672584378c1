"""Checks a connected peer again when the responses about its certificates expire, and closes it if one is revoked."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from typing import Final, NamedTuple

import trio

from natsfleet.shared.config.options.tls import OcspPeerOptions
from natsfleet.shared.config.units import SECOND
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.tls import LinkKind
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason

RETRY_NS: Final = 60 * SECOND
"""The time until the next check of a peer about which no responder has said anything."""
LOOK_INTERVAL_S: Final = 1.0
PEERS_PER_SECOND: Final = 1000
"""With more peers, the intervals between two looks at all connections grow."""
PRUNE_INTERVAL_NS: Final = 600 * SECOND
HANDOVER_NS: Final = 60 * SECOND
"""For this long after its handshake, a connection may not have reached the engine."""
CONNECTIONS_PER_STEP: Final = 256
CONCURRENT_CHECKS: Final = 16


class Peer(NamedTuple):
    """A verified chain that has passed a check. `side` is the peer's part in the handshake, client or server."""

    chain: tuple[bytes, ...]
    kind: LinkKind
    options: OcspPeerOptions
    side: str


class _Times(NamedTuple):
    admitted_ns: int
    due_ns: int


class Rechecks:
    """`check` returns when a peer is due again, or None if it is rejected. Times are Unix nanoseconds."""

    def __init__(self, engine: ForwardingEngine, check: Callable[[Peer], Awaitable[int | None]], log: Logger) -> None:
        self._engine = engine
        self._check = check
        self._log = log
        self._peers: dict[Peer, _Times] = {}
        self._has_peers = trio.Event()

    def add(self, peer: Peer, *, due_ns: int) -> None:
        """Note a peer whose handshake has succeeded."""
        self._peers[peer] = _Times(admitted_ns=WALL_CLOCK.login_time_ns(), due_ns=due_ns)
        self._has_peers.set()

    async def run(self) -> None:
        """Check the peers that are due, and forget those that have left, until cancelled."""
        await self._has_peers.wait()
        pruned_ns = WALL_CLOCK.login_time_ns()
        while True:
            await trio.sleep(LOOK_INTERVAL_S + len(self._peers) / PEERS_PER_SECOND)
            now_ns = WALL_CLOCK.login_time_ns()
            if now_ns - pruned_ns >= PRUNE_INTERVAL_NS or any(times.due_ns < now_ns for times in self._peers.values()):
                pruned_ns = now_ns
                await self._check_due_peers(now_ns)

    async def _check_due_peers(self, now_ns: int) -> None:
        connected = await self._list_connections()
        due = []
        for peer, times in list(self._peers.items()):
            if peer.chain[0] in connected and times.due_ns < now_ns:
                due.append(peer)
            elif peer.chain[0] not in connected and now_ns - times.admitted_ns > HANDOVER_NS:
                del self._peers[peer]
        remaining = iter(due)
        async with trio.open_nursery() as nursery:
            for _ in range(min(len(due), CONCURRENT_CHECKS)):
                nursery.start_soon(self._check_each, remaining, connected)

    async def _check_each(self, peers: Iterator[Peer], connected: dict[bytes, list[int]]) -> None:
        for peer in peers:
            await trio.lowlevel.checkpoint()
            due_ns: int | None = WALL_CLOCK.login_time_ns() + RETRY_NS
            with Boundary(self._log, "the OCSP check of a connected peer"):
                due_ns = await self._check(peer)
            if due_ns is not None:
                self._peers[peer] = self._peers[peer]._replace(due_ns=due_ns)
                continue
            # The peer stays due, so that the next round finds a connection that was still in its handshake.
            for cid in connected[peer.chain[0]]:
                self._engine.close(cid, CloseReason.TLS_HANDSHAKE_FAILURE)

    async def _list_connections(self) -> dict[bytes, list[int]]:
        """Return the IDs of the connections by their peer's certificate."""
        engine = self._engine
        cids = [view.cid for view in (*engine.connections(), *engine.routes(), *engine.gateways(), *engine.leafnodes())]
        connected: dict[bytes, list[int]] = {}
        for start in range(0, len(cids), CONNECTIONS_PER_STEP):
            batch = cids[start : start + CONNECTIONS_PER_STEP]
            for cid, chain in zip(batch, engine.peer_certificates(batch), strict=True):
                if chain:
                    connected.setdefault(chain[0], []).append(cid)
            await trio.lowlevel.checkpoint()
        return connected
