"""Refuses further clients, leafnodes and subscriptions while the node is low on memory.

A node must take all the interest of its routes and gateways. If that keeps growing, it has the other nodes refuse too.
"""

from __future__ import annotations

import math
from typing import Final

import trio

from natsfleet.router.connections.counts import LOW_MEMORY
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.listeners.client_setup import ClientSetup
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.process.memory_watch import CLIENTS_SHARE, MemoryWatch
from natsfleet.shared.wire.internal_subjects import LIMIT_SUBSCRIPTIONS

SPARE_CLIENTS: Final = 16
"""A router admits so many more clients than it had, so that an operator can still connect and free memory."""
SPARE_SUBSCRIPTIONS: Final = 10_000
"""A router takes so many more subscriptions than it had before it turns to the other nodes."""
REQUEST_LIFETIME_S: Final = 12.0
"""A router repeats its request after each measurement, for as long as it needs the limit."""


class LowMemoryLimits:
    """`peers` is None on a node without routes and gateways."""

    def __init__(self, core: RouterCore, setup: ClientSetup, peers: PeerRequests | None, supervisor_pid: int) -> None:
        self._core = core
        self._setup = setup
        self._peers = peers
        self._watch = MemoryWatch(supervisor_pid, share=CLIENTS_SHARE)
        self._subscriptions_max = 0
        self._requested_until_s = -math.inf
        self._limits_subscriptions = False

    async def run(self) -> None:
        """Run until cancelled."""
        if self._peers is not None:
            self._peers.subscribe(LIMIT_SUBSCRIPTIONS, self._on_request)
        while True:
            if await self._watch.measure():
                self._limit_connections()
            self._limit_subscriptions()
            if self._watch.is_low and self._peers is not None:
                self._ask_peers(self._peers)

    def _limit_connections(self) -> None:
        core, watch = self._core, self._watch
        totals = core.engine.totals()
        self._subscriptions_max = totals.subs + SPARE_SUBSCRIPTIONS
        limit = totals.conns + SPARE_CLIENTS if watch.is_low else None
        self._setup.low_memory_limit = limit
        core.counts.is_low_on_memory = watch.is_low
        core.engine.limit_clients(limit, LOW_MEMORY)
        if watch.is_low:
            core.log.warn(f"{watch.describe()}, and refuses new clients beyond {limit}, leafnodes and subscriptions")
        else:
            core.log.info(f"{watch.describe()}, and accepts new clients again")

    def _limit_subscriptions(self) -> None:
        is_limited = self._watch.is_low or trio.current_time() < self._requested_until_s
        if is_limited != self._limits_subscriptions:
            self._limits_subscriptions = is_limited
            self._core.engine.limit_subscriptions(is_limited)

    def _ask_peers(self, peers: PeerRequests) -> None:
        if self._core.engine.totals().subs > self._subscriptions_max:
            peers.send(LIMIT_SUBSCRIPTIONS, b"", reply="")

    def _on_request(self, payload: bytes) -> None:
        if not self._limits_subscriptions:
            self._core.log.warn("Another node is low on memory, so this one refuses new subscriptions")
        self._requested_until_s = trio.current_time() + REQUEST_LIFETIME_S
        self._limit_subscriptions()
