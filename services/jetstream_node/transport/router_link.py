"""The role link to the router, which carries all of the JetStream role's messages."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import trio

from natsfleet.jetstream_node.meta.extension import Stance
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process.role_plan import Identity, RolePlan
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.role_link.info import FIRST_LINK_CID, JetStreamInfo, RouterInfo, info_line, link_handover
from natsfleet.shared.role_link.trio_dialer import dial_router
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.untrusted_json import decode_json


class RouterLink:
    """Maintains the link. `info` is the router's latest INFO.

    The engine restores subscriptions and watches on reconnect.
    """

    def __init__(self, plan: RolePlan, engine: ForwardingEngine, log: Logger) -> None:
        self._engine = engine
        self._log = log
        self._dialer = LinkDialer(plan, log)
        self._cid = 0
        self._closed = trio.Event()
        self._serves_streams = False
        self.stance = Stance.OWN
        routes = plan.options.cluster.routes if plan.options.cluster is not None else ()
        self.info = RouterInfo(expected_nodes=max(len(routes) + 1, 2))
        self.info_received = trio.Event()
        """Set when the first INFO arrives from the router."""

    async def run(self, on_connect: Callable[[Identity], None]) -> None:
        """Connect and reconnect until cancelled."""
        for cid in itertools.count(FIRST_LINK_CID):
            link = await dial_router(self._dialer)
            self._cid, self._closed = cid, trio.Event()
            greeting = info_line(JetStreamInfo(defers_to_hub=self.defers_to_hub))
            self._engine.adopt(link.detach(), link_handover(cid, kind="router"), initial_output=greeting)
            if self._serves_streams:
                self._engine.announce_streams(cid)
            on_connect(self._dialer.identity)
            await self._closed.wait()

    def announce_streams(self) -> None:
        """Tell this router and its successors that the streams have subscribed, so that no request waits for them."""
        self._serves_streams = True
        self._engine.announce_streams(self._cid)

    def on_info(self, text: bytes) -> None:
        """Handle an INFO line from the router."""
        self.info = decode_json(text, RouterInfo)
        self.info_received.set()

    def on_closed(self, reason: str) -> None:
        """Log the disconnect and trigger a reconnect."""
        self._log.warn(f"JetStream lost its link to the router ({reason}); reconnecting")
        self._closed.set()

    @property
    def defers_to_hub(self) -> bool:
        """Whether the router forwards API requests to a hub that offers to take them."""
        return self.stance in (Stance.WAITING, Stance.DEFERRING)

    def take_stance(self, stance: Stance) -> None:
        """Tell the router whether to forward API requests to the hub."""
        self.stance = stance
        self._engine.send_to_peer(self._cid, info_line(JetStreamInfo(defers_to_hub=self.defers_to_hub)))

    def report_cluster_time(self, time_ns: int) -> None:
        """Tell the router the time with which the cluster overrules the node's clock, or 0 if it does not."""
        info = JetStreamInfo(defers_to_hub=self.defers_to_hub, cluster_time_ns=time_ns)
        self._engine.send_to_peer(self._cid, info_line(info))
