"""Present the routers of one node (`fleet { routers: N }`) as a single server.

The first router sends the advertised cluster name and URLs to the others. A router that receives a monitoring request
queries its siblings and merges their responses with its own.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import trio

from services.router.monitoring.node_counters import Counters
from services.shared.cluster.advertised import AdvertisedCluster
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.role_link.info import info_line
from services.shared.telemetry.log import Logger

QUERY_TIMEOUT_S: Final = 1.5
POLL_S: Final = 1.0
"""Refresh interval for the sibling counters used in system events."""


class ClusterView(msgspec.Struct, tag=True):
    """The cluster name and URLs that the first router advertises to clients."""

    name: str
    urls: tuple[str, ...] | None
    ws_urls: tuple[str, ...] | None
    leaving: bool


class ForwardApi(msgspec.Struct, tag=True):
    """Instructs a router to forward JetStream API requests to nats-server."""


class Query(msgspec.Struct, tag=True):
    """Requests a router's counters, and its response to a monitoring request if `endpoint` is set."""

    id: int = 0
    endpoint: str = ""
    account: str = ""
    body: bytes = b""


class Report(msgspec.Struct, tag=True):
    """The reply to a `Query`. `answer` is empty if there is none."""

    id: int
    counters: Counters
    answer: bytes


_DECODER: Final[msgspec.json.Decoder[ClusterView | ForwardApi | Query | Report]] = msgspec.json.Decoder(
    ClusterView | ForwardApi | Query | Report
)


class Siblings:
    """A `LinkHandler` for the node's other routers. `report` answers their queries."""

    def __init__(
        self,
        engine: ForwardingEngine,
        *,
        report: Callable[[Query], Report],
        on_cluster: Callable[[AdvertisedCluster], None],
        log: Logger,
    ) -> None:
        self._engine = engine
        self._report = report
        self._on_cluster = on_cluster
        self._log = log
        self._counters: dict[int, Counters] = {}
        self._view: ClusterView | None = None
        self._forwards_api = False
        self.on_api_forwarding: Callable[[], None] = lambda: None
        self._ids = itertools.count(1)
        self._queries: dict[int, trio.MemorySendChannel[bytes]] = {}
        self.on_account_change: Callable[[Sequence[str]], None] = lambda accounts: None
        """Called with the accounts whose number of connections has changed in another router."""

    def counters(self) -> Sequence[Counters]:
        """Return the latest counters of each sibling."""
        return tuple(self._counters.values())

    def announce(self, advertised: AdvertisedCluster) -> None:
        """Broadcast the advertised cluster to the siblings."""
        self._view = ClusterView(advertised.name, advertised.urls, advertised.ws_urls, advertised.lame_duck)
        self._broadcast(self._view)

    def forward_api(self) -> None:
        """Instruct the siblings to forward JetStream API requests to nats-server."""
        self._forwards_api = True
        self._broadcast(ForwardApi())

    async def query(self, query: Query) -> list[bytes]:
        """Query all siblings and return their responses. This also refreshes their counters."""
        query, expected = msgspec.structs.replace(query, id=next(self._ids)), len(self._counters)
        self._queries[query.id], receiver = trio.open_memory_channel[bytes](math.inf)
        responses: list[bytes] = []
        self._broadcast(query)
        with trio.move_on_after(QUERY_TIMEOUT_S):
            while len(responses) < expected:
                responses.append(await receiver.receive())
        del self._queries[query.id]
        if len(responses) < expected:
            self._log.warn(
                f"{expected - len(responses)} of the node's routers did not answer; monitoring is incomplete"
            )
        return [answer for answer in responses if answer]

    async def poll(self) -> None:
        """Refresh the counters periodically until cancelled."""
        while True:
            await trio.sleep(POLL_S)
            await self.query(Query())

    def _broadcast(self, message: msgspec.Struct) -> None:
        for cid in self._counters:
            self._engine.send_to_peer(cid, info_line(message))

    def on_open(self, cid: int) -> None:
        self._counters[cid] = Counters()
        if self._view is not None:
            self._engine.send_to_peer(cid, info_line(self._view))
        if self._forwards_api:
            self._engine.send_to_peer(cid, info_line(ForwardApi()))

    def on_info(self, cid: int, text: bytes) -> None:
        match _DECODER.decode(text):
            case ClusterView() as view:
                self._on_cluster(
                    AdvertisedCluster(name=view.name, urls=view.urls, ws_urls=view.ws_urls, lame_duck=view.leaving)
                )
            case ForwardApi():
                self.on_api_forwarding()
            case Query() as query:
                self._engine.send_to_peer(cid, info_line(self._report(query)))
            case Report() as report:
                before, self._counters[cid] = self._counters[cid], report.counters
                self.on_account_change(report.counters.changed_accounts(before))
                if report.id in self._queries:
                    self._queries[report.id].send_nowait(report.answer)

    def on_close(self, cid: int) -> None:
        self.on_account_change(Counters().changed_accounts(self._counters.pop(cid)))
