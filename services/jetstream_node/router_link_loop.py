"""Keeps the jetstream_node's role link to the router, its only connection."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import msgspec
import trio

from services.shared.engine.forwarding import Forwarding
from services.shared.member.link_info import JetStreamInfo, RouterInfo, info_line
from services.shared.member.role_link import FIRST_LINK_CID, link_handover
from services.shared.runtime.link_dialer import LinkDialer
from services.shared.runtime.link_dialer_loop import dial_router
from services.shared.runtime.role_plan import Identity, RolePlan
from services.shared.telemetry.log import Logger


class RouterLink:
    """`info` is what the router said last. The engine restores subscriptions and watches on each new link by itself."""

    def __init__(self, plan: RolePlan, engine: Forwarding, log: Logger) -> None:
        self._engine = engine
        self._log = log
        self._dialer = LinkDialer(plan, log)
        self._cid = 0
        self._ended = trio.Event()
        self._own = JetStreamInfo(defers_to_hub=False)
        routes = plan.options.cluster.routes if plan.options.cluster is not None else ()
        self.info = RouterInfo(expected_nodes=max(len(routes) + 1, 2))
        self.greeted = trio.Event()
        """Set with the first INFO of a router."""

    async def run(self, on_connect: Callable[[Identity], None]) -> None:
        """Reconnects until cancelled."""
        for cid in itertools.count(FIRST_LINK_CID):
            link = await dial_router(self._dialer)
            self._cid, self._ended = cid, trio.Event()
            self._engine.adopt(link.detach(), link_handover(cid, kind="router"), greeting=info_line(self._own))
            on_connect(self._dialer.identity)
            await self._ended.wait()

    def received(self, text: bytes) -> None:
        """An INFO line came."""
        self.info = msgspec.json.decode(text, type=RouterInfo)
        self.greeted.set()

    def closed(self, reason: str) -> None:
        """The link has ended."""
        self._log.warn(f"JetStream lost its link to the router ({reason}); reconnecting")
        self._ended.set()

    def defer_to_hub(self, defers: bool) -> None:
        """Tells the router whether API requests may go to the hub."""
        self._own = JetStreamInfo(defers_to_hub=defers)
        self._engine.tell_peer(self._cid, info_line(self._own))
