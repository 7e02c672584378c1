"""Sends an edge site's status to the hubs that take one (`docs/design/operations.md#site-status`)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec
import trio

from natsfleet.router.leafnodes.registry import LeafPeer, LeafRegistry
from natsfleet.router.leafnodes.site_status import encode_status, is_due
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.problems.site_status import build_status
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system.reports import JetStreamReport, RouterReport, SiteStatus
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

INTERVAL_S: Final = 5.0
TIMEOUT_S: Final = 3.0
DOWN_AFTER_MISSES: Final = 3
"""A JetStream role that starts or restarts misses fewer requests."""
_GROUPZ_OPTIONS: Final = b'{"only":[],"findings":true,"unsent":true}'


class _Response(msgspec.Struct, frozen=True):
    data: JetStreamReport


class _Sent(NamedTuple):
    status: SiteStatus
    at_s: float


class SiteReporter:
    """Reads the reports of the node's roles while a hub is connected. `describe_router` returns that of `NODEZ`.

    Without a system account, the JetStream role answers no monitoring requests, and `asks_jetstream` is false.
    """

    def __init__(
        self,
        name: str,
        *,
        engine: ForwardingEngine,
        registry: LeafRegistry,
        peers: PeerRequests,
        describe_router: Callable[[], RouterReport],
        asks_jetstream: bool,
        log: Logger,
    ) -> None:
        self._name = name
        self._engine = engine
        self._registry = registry
        self._peers = peers
        self._describe_router = describe_router
        self._asks_jetstream = asks_jetstream
        self._log = log
        self._hubs: dict[LeafPeer, _Sent | None] = {}
        self._has_new_hub = trio.Event()
        self._jetstream: JetStreamReport | None = None
        self._misses = 0

    def add_hub(self, hub: LeafPeer) -> None:
        self._hubs[hub] = None
        self._has_new_hub.set()

    async def run(self) -> None:
        """Report until cancelled."""
        while True:
            with trio.move_on_at(find_next_tick(INTERVAL_S) if self._hubs else float("inf")):
                await self._has_new_hub.wait()
            self._has_new_hub = trio.Event()
            self._hubs = {hub: sent for hub, sent in self._hubs.items() if self._registry.find(hub.cid)}
            with Boundary(self._log, "the status for the hub"):
                if self._hubs:
                    await self._report()

    async def _report(self) -> None:
        router = self._describe_router()
        if self._asks_jetstream:
            await self._ask_jetstream()
        is_down = self._misses >= DOWN_AFTER_MISSES
        if self._misses and not is_down:
            return
        for hub, sent in tuple(self._hubs.items()):
            now_s = trio.current_time()
            status = build_status(
                self._name, router, self._jetstream, is_down=is_down, account=hub.account, now_s=time.time()
            )
            if sent is None or is_due(sent.status, status, elapsed_s=now_s - sent.at_s):
                self._hubs[hub] = _Sent(status, now_s)
                self._engine.send_to_peer(hub.cid, encode_status(status))
            await trio.lowlevel.checkpoint()

    async def _ask_jetstream(self) -> None:
        subject = f"$SYS.REQ.SERVER.{self._peers.server_id}.GROUPZ"
        replies = await self._peers.gather(subject, _GROUPZ_OPTIONS, timeout_s=TIMEOUT_S, is_last=lambda _: True)
        if replies and (response := self._peers.decode(replies[0], _Response)) is not None:
            self._jetstream, self._misses = response.data, 0
        else:
            self._misses += 1
