"""Present the routers of one node (`fleet { routers: N }`) as a single server.

The first router sends the advertised cluster name and URLs to the others. A router that receives a monitoring request
queries its siblings and merges their responses with its own. Connection counts are sent as they change.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, Protocol, TypeAlias

import msgspec
import trio

from natsfleet.router.connections.counts import Count
from natsfleet.router.monitoring.counters import Counters
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.replies import PendingRequests
from natsfleet.shared.role_link.info import info_line
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, decode_json

QUERY_TIMEOUT_S: Final = 1.5
POLL_S: Final = 1.0
"""Refresh interval for the sibling counters used in system events."""
UNANSWERED_POLLS_MAX: Final = 2
"""A sibling counts as silent after this many polls in a row without a report, which take 5 s."""


class ClusterView(msgspec.Struct, tag=True):
    """The cluster name and URLs that the first router advertises to clients."""

    name: str
    urls: tuple[str, ...] | None
    ws_urls: tuple[str, ...] | None
    leaving: bool


class ForwardApi(msgspec.Struct, tag=True):
    """Instructs a router to forward JetStream API requests to nats-server."""


class Serving(msgspec.Struct, tag=True):
    """The first router accepts clients. The interest of the streams and of the other servers precedes this on the link."""


class ClusterTime(msgspec.Struct, tag=True):
    """The time with which the cluster overrules the node's clock, or 0 if it does not."""

    time_ns: int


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


class CountsChanged(msgspec.Struct, tag=True):
    """New connection counts of the sender by account and, from the first router, of all other servers together."""

    local: Mapping[str, Count]
    remote: Mapping[str, Count]


class CloseSurplus(msgspec.Struct, tag=True):
    """Connections that exceed their account's limit. Each router closes those that it has."""

    cids: Sequence[int]


_Message: TypeAlias = ClusterView | ForwardApi | Serving | ClusterTime | Query | Report | CountsChanged | CloseSurplus


class CountListener(Protocol):
    """Follows the siblings' connection counts. `link` identifies a sibling."""

    def on_sibling_opened(self) -> None:
        """Handle a new link, whose router knows no counts yet."""

    def on_sibling_counts(self, link: int, counts: CountsChanged) -> None:
        """Handle changed counts."""

    def on_sibling_closed(self, link: int) -> None:
        """Handle the loss of a router and its connections."""

    def on_surplus(self, cids: Sequence[int]) -> None:
        """Handle `CloseSurplus`."""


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
        self._unheard: set[int] = set()
        """The siblings that have sent no report since the last poll ended."""
        self._unanswered_polls: dict[int, int] = {}
        self._view: ClusterView | None = None
        self._forwards_api = False
        self._is_serving = False
        self.first_is_serving = trio.Event()
        self.on_api_forwarding: Callable[[], None] = lambda: None
        self.on_cluster_time: Callable[[int], None] = lambda time_ns: None
        self._ids = itertools.count(1)
        self._queries = PendingRequests[bytes]()
        self.listener: CountListener | None = None

    def counters(self) -> Sequence[Counters]:
        """Return the latest counters of each sibling."""
        return tuple(self._counters.values())

    def links(self) -> Collection[int]:
        """Return the connection IDs of the links to the siblings."""
        return self._counters.keys()

    def count_silent(self) -> int:
        """Return how many siblings have stopped answering. Only the router that polls them knows that."""
        return sum(count >= UNANSWERED_POLLS_MAX for count in self._unanswered_polls.values())

    def announce(self, advertised: AdvertisedCluster) -> None:
        """Broadcast the advertised cluster to the siblings."""
        self._view = ClusterView(advertised.name, advertised.urls, advertised.ws_urls, advertised.lame_duck)
        self._broadcast(self._view)

    def forward_api(self) -> None:
        """Instruct the siblings to forward JetStream API requests to nats-server."""
        self._forwards_api = True
        self._broadcast(ForwardApi())

    def announce_serving(self) -> None:
        """Let the siblings accept clients."""
        self._is_serving = True
        self._broadcast(Serving())

    def announce_cluster_time(self, time_ns: int) -> None:
        """Pass on a report of the JetStream role, which only the first router hears."""
        self._broadcast(ClusterTime(time_ns))

    def send_counts(self, *, local: Mapping[str, Count], remote: Mapping[str, Count]) -> None:
        """Broadcast changed connection counts."""
        self._broadcast(CountsChanged(local, remote))

    def close_surplus(self, cids: Sequence[int]) -> None:
        """Instruct the siblings to close connections that exceed an account's limit."""
        self._broadcast(CloseSurplus(cids))

    async def query(self, query: Query) -> list[bytes]:
        """Query all siblings and return their responses. This also refreshes their counters."""
        query, expected = msgspec.structs.replace(query, id=next(self._ids)), len(self._counters)
        responses: list[bytes] = []
        with self._queries.expect(query.id) as replies, trio.move_on_after(QUERY_TIMEOUT_S):
            self._broadcast(query)
            while len(responses) < expected:
                responses.append(await replies.next())
        if len(responses) < expected:
            self._log.warn(
                f"{expected - len(responses)} of the node's routers did not answer; monitoring is incomplete"
            )
        return [answer for answer in responses if answer]

    async def round_trip(self, link: int) -> None:
        """Wait for a reply of one sibling, which follows all that it has sent before."""
        query = Query(id=next(self._ids))
        with self._queries.expect(query.id) as replies:
            self._engine.send_to_peer(link, info_line(query))
            await replies.next()

    async def poll(self, on_polled: Callable[[int], None]) -> None:
        """Refresh the counters periodically until cancelled. `on_polled` receives the number of silent siblings."""
        while True:
            await trio.sleep(POLL_S)
            await self.query(Query())
            self._unanswered_polls = {cid: self._unanswered_polls.get(cid, 0) + 1 for cid in self._unheard}
            self._unheard = set(self._counters)
            on_polled(self.count_silent())

    def _broadcast(self, message: msgspec.Struct) -> None:
        for cid in self._counters:
            self._engine.send_to_peer(cid, info_line(message))

    def on_open(self, cid: int) -> None:
        self._counters[cid] = Counters()
        if self._view is not None:
            self._engine.send_to_peer(cid, info_line(self._view))
        if self._forwards_api:
            self._engine.send_to_peer(cid, info_line(ForwardApi()))
        if self._is_serving:
            self._engine.send_to_peer(cid, info_line(Serving()))
        if self.listener is not None:
            self.listener.on_sibling_opened()

    def on_info(self, cid: int, text: bytes) -> None:
        match decode_json(text, _Message, bytes_max=BULK_BYTES_MAX):
            case ClusterView() as view:
                self._on_cluster(
                    AdvertisedCluster(name=view.name, urls=view.urls, ws_urls=view.ws_urls, lame_duck=view.leaving)
                )
            case ForwardApi():
                self.on_api_forwarding()
            case Serving():
                self.first_is_serving.set()
            case ClusterTime(time_ns):
                self.on_cluster_time(time_ns)
            case Query() as query:
                self._engine.send_to_peer(cid, info_line(self._report(query)))
            case Report() as report:
                self._counters[cid] = report.counters
                self._unheard.discard(cid)
                self._queries.deliver(report.id, report.answer)
            case CountsChanged() as counts if self.listener is not None:
                self.listener.on_sibling_counts(cid, counts)
            case CloseSurplus(cids) if self.listener is not None:
                self.listener.on_surplus(cids)

    def on_close(self, cid: int) -> None:
        del self._counters[cid]
        self._unheard.discard(cid)
        if self.listener is not None:
            self.listener.on_sibling_closed(cid)
