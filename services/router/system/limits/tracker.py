"""Learn the connection counts of other servers, with the events and requests that nats-server has too."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import Annotated, Final

import msgspec
import trio
from msgspec import Meta, Struct

from natsfleet.router.connections.counts import Count
from natsfleet.router.system.limits.remote_servers import RemoteServers
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT

CONNS_WILDCARD: Final = "$SYS.SERVER.ACCOUNT.*.CONNS"
TICK_S: Final = 1.0
DISCOVERY_TICKS: Final = 3
"""How many times all servers are asked for their ID after the links to them have changed."""
STARTUP_WAIT_S: Final = 1.0
STARTUP_POLL_S: Final = 0.01

Links = Mapping[str, Collection[int]]
"""The IDs of the connections to each route peer, by server ID, or to each remote cluster, by name."""

_Number = Annotated[int, Meta(ge=0, lt=1 << 31)]


class _Server(Struct):
    id: Annotated[str, Meta(pattern=r"\A[0-9A-Za-z]+\Z")]
    name: str = ""


class _AccountStat(Struct):
    acc: str
    conns: _Number = 0
    leafnodes: _Number = 0


class _ConnsEvent(_AccountStat, kw_only=True):
    server: _Server


class _AccountStats(Struct):
    account_statz: list[_AccountStat] | None = None


class _StatzResponse(Struct):
    server: _Server
    data: _AccountStats


class PeerLinks(Struct, frozen=True, kw_only=True):
    """Live queries about the routes and outbound gateways."""

    routes: Callable[[], Links]
    gateways: Callable[[], Links]


class CountTracker:
    """Feeds `servers`. `announce` repeats this node's counts, and `flush` acts on changed ones."""

    def __init__(
        self,
        servers: RemoteServers,
        requests: PeerRequests,
        links: PeerLinks,
        *,
        announce: Callable[[], None],
        flush: Callable[[], None],
    ) -> None:
        self._servers = servers
        self._requests = requests
        self._links = links
        self._announce = announce
        self._flush = flush
        self._routes: Links = {}
        self._gateways: Links = {}
        self._discovery_ticks = DISCOVERY_TICKS
        self._must_announce = False
        requests.subscribe(CONNS_WILDCARD, self._on_event)
        self._probe_inbox = requests.open_inbox(self._on_probe_response)
        self._snapshot_inbox = requests.open_inbox(self._on_snapshot)

    async def run(self) -> None:
        """Probe the other servers until cancelled."""
        while True:
            self._check_links()
            for server_id in self._servers.tick(time.monotonic_ns()):
                self._probe(server_id)
            if self._discovery_ticks:
                self._discovery_ticks -= 1
                self._probe("PING")
            if self._must_announce:
                self._must_announce = False
                self._announce()
            self._flush()
            await trio.sleep(TICK_S)

    async def wait_current(self) -> None:
        """Wait, for a limited time, until the counts of all route peers are known."""
        with trio.move_on_after(STARTUP_WAIT_S):
            self._check_links()
            while unknown := [server for server in self._links.routes() if not self._servers.is_current(server)]:
                for server_id in unknown:
                    self._probe(server_id)
                await trio.sleep(STARTUP_POLL_S)

    def on_alive(self, server_id: str, name: str) -> None:
        """Handle a sign of life from another server."""
        if server_id != self._requests.server_id and self._servers.on_alive(server_id, time.monotonic_ns()):
            only_that_server = msgspec.json.encode({"server_name": name, "exact_match": True})
            self._requests.send("$SYS.REQ.ACCOUNT.PING.STATZ", only_that_server, reply=self._snapshot_inbox)

    def on_shutdown(self, server_id: str) -> None:
        self._servers.remove(server_id)

    def _check_links(self) -> None:
        routes, gateways = self._links.routes(), self._links.gateways()
        for server_id in self._routes.keys() - routes.keys():
            self._servers.remove(server_id)
        for server_id, cids in routes.items():
            if not set(self._routes.get(server_id, ())) <= set(cids):
                self._servers.on_interrupted(server_id)
        if not routes.keys() <= self._routes.keys() or gateways != self._gateways:
            self._discovery_ticks = DISCOVERY_TICKS
        self._routes, self._gateways = routes, gateways

    def _probe(self, server_id: str) -> None:
        self._requests.send(f"$SYS.REQ.SERVER.{server_id}.IDZ", b"", reply=self._probe_inbox)

    def _on_probe_response(self, payload: bytes) -> None:
        if (server := self._requests.decode(payload, _Server)) is not None:
            self.on_alive(server.id, server.name)

    def _on_event(self, payload: bytes) -> None:
        event = self._requests.decode(payload, _ConnsEvent)
        if event is not None and event.server.id != self._requests.server_id:
            count = Count(event.conns, event.leafnodes)
            self._servers.on_count(event.server.id, event.acc, count, now_ns=time.monotonic_ns())
            self.on_alive(event.server.id, event.server.name)

    def _on_snapshot(self, payload: bytes) -> None:
        response = self._requests.decode(payload, _StatzResponse)
        if response is not None and response.server.id != self._requests.server_id:
            self._check_links()
            stats = response.data.account_statz or ()
            counts = {stat.acc: Count(stat.conns, stat.leafnodes) for stat in stats if stat.acc != GLOBAL_ACCOUNT}
            self._servers.on_snapshot(response.server.id, counts, now_ns=time.monotonic_ns())
            # A nats-server asks for counts when it loads an account, which may be before it has routes.
            self._must_announce = True
