"""Makes the routers of one node (`fleet { routers: N }`) look like one server.

The first router tells the others what clients should know of the cluster. For a monitoring request, the router that
received it queries the others and merges their answers into its own.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
import trio

from services.router.views.node_counters import Counters
from services.shared.engine.forwarding import Forwarding
from services.shared.member.cluster_face import Face
from services.shared.member.link_info import info_line
from services.shared.telemetry.log import Logger

QUERY_TIMEOUT_S: Final = 1.5
POLL_S: Final = 1.0
"""How old the counters in system events may be."""


class ClusterView(msgspec.Struct, tag=True):
    """What the first router tells clients of the cluster."""

    name: str
    urls: tuple[str, ...] | None
    ws_urls: tuple[str, ...] | None
    leaving: bool


class ForwardApi(msgspec.Struct, tag=True):
    """JetStream API requests go to nats-server from now on."""


class Query(msgspec.Struct, tag=True):
    """Asks for a router's counters, and for its answer to a monitoring request if `endpoint` is set."""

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
        self, engine: Forwarding, *, report: Callable[[Query], Report], on_cluster: Callable[[Face], None], log: Logger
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
        """What the other routers reported last."""
        return tuple(self._counters.values())

    def announce(self, face: Face) -> None:
        """Tells the other routers what clients should know of the cluster."""
        self._view = ClusterView(face.name, face.urls, face.ws_urls, face.leaving)
        self._broadcast(self._view)

    def forward_api(self) -> None:
        """Has the other routers send JetStream API requests to nats-server."""
        self._forwards_api = True
        self._broadcast(ForwardApi())

    async def ask(self, query: Query) -> list[bytes]:
        """The answers of the other routers. Also refreshes their counters."""
        query, expected = msgspec.structs.replace(query, id=next(self._ids)), len(self._counters)
        self._queries[query.id], receiver = trio.open_memory_channel[bytes](math.inf)
        answers: list[bytes] = []
        self._broadcast(query)
        with trio.move_on_after(QUERY_TIMEOUT_S):
            while len(answers) < expected:
                answers.append(await receiver.receive())
        del self._queries[query.id]
        if len(answers) < expected:
            self._log.warn(f"{expected - len(answers)} of the node's routers did not answer; monitoring is incomplete")
        return [answer for answer in answers if answer]

    async def poll(self) -> None:
        """Keeps the counters fresh, until cancelled."""
        while True:
            await trio.sleep(POLL_S)
            await self.ask(Query())

    def _broadcast(self, message: msgspec.Struct) -> None:
        for cid in self._counters:
            self._engine.tell_peer(cid, info_line(message))

    def opened(self, cid: int) -> None:
        """See `LinkHandler`."""
        self._counters[cid] = Counters()
        if self._view is not None:
            self._engine.tell_peer(cid, info_line(self._view))
        if self._forwards_api:
            self._engine.tell_peer(cid, info_line(ForwardApi()))

    def received(self, cid: int, text: bytes) -> None:
        """See `LinkHandler`."""
        match _DECODER.decode(text):
            case ClusterView() as view:
                self._on_cluster(Face(name=view.name, urls=view.urls, ws_urls=view.ws_urls, leaving=view.leaving))
            case ForwardApi():
                self.on_api_forwarding()
            case Query() as query:
                self._engine.tell_peer(cid, info_line(self._report(query)))
            case Report() as report:
                before, self._counters[cid] = self._counters[cid], report.counters
                self.on_account_change(report.counters.changed_accounts(before))
                if report.id in self._queries:
                    self._queries[report.id].send_nowait(report.answer)

    def ended(self, cid: int) -> None:
        """See `LinkHandler`."""
        self.on_account_change(Counters().changed_accounts(self._counters.pop(cid)))
