"""Collects one observation from all servers, within a deadline."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from natsfleet.monitor.cluster.quorum import GroupQuorum, compute_quorums
from natsfleet.monitor.problems.checks import FORECAST_BASIS_S
from natsfleet.monitor.problems.observation import Observation, Server
from natsfleet.monitor.problems.replies import SharedRequests
from natsfleet.monitor.system.client import UNAVAILABLE, KnownServers, ServerQueryClient, ServerRef, ServerReply
from natsfleet.monitor.system.history import History
from natsfleet.monitor.system.views import Leafz, Statistics
from natsfleet.shared.system.reports import JetStreamReport, RouterReport

T = TypeVar("T")

SERVERS_MAX: Final = 256
FIRST_ROUND_SHARE: Final = 0.7
"""The rest of the time is for the requests that depend on the first replies."""


class Observer:
    """Serves one observation."""

    def __init__(
        self, servers: ServerQueryClient, requests: SharedRequests, history: History, *, within_s: float
    ) -> None:
        self._local = servers.local
        self._requests = requests
        self._history = history
        self._end_s = time.monotonic() + within_s
        self._until_s = self._end_s - within_s * (1 - FIRST_ROUND_SHARE)
        self._late: set[str] = set()

    async def observe(self) -> Observation:
        listed = await self._ask(self._local, "SERVERZ", {}, KnownServers)
        known = listed.with_local(self._local)[:SERVERS_MAX] if isinstance(listed, KnownServers) else [self._local]
        describing = {ref: asyncio.create_task(self._describe(ref)) for ref in known}
        reports = await self._inspect_jetstream(known, describing[self._local])
        described = await asyncio.gather(*describing.values())
        servers = {each.ref.name: each for each in described if isinstance(each, Server)}
        self._until_s = self._end_s
        routers = [each.router for each in servers.values() if each.router]
        has_edges = any(router.departed_leafnodes or router.expected_leafnodes for router in routers)
        hubs = [each.ref for each in servers.values()] if has_edges else []
        pages, groups = await asyncio.gather(self._ask_each(hubs, "LEAFZ", {}, Leafz), self._compute_quorums(reports))
        # A router remembers a server for minutes if it has missed that server's shutdown.
        retired = {name for report in reports for name in report.removed} - servers.keys()
        return Observation(
            now_s=time.time(),
            local_name=self._local.name,
            known=[each for ref, each in zip(known, described, strict=True) if ref.name not in retired],
            servers=servers,
            # A server that was killed and restarted is still known under its old ID.
            silent=[ref.name for ref in known if ref.name not in servers and ref.name not in retired],
            late=sorted(self._late - retired),
            jetstream=reports,
            groups=groups,
            leafnodes=[leaf for page in pages for leaf in page.leafs or ()],
            last_heard_s=self._history.last_heard_s(),
            growth=self._history.growth(over_at_least_s=FORECAST_BASIS_S),
        )

    async def _ask(
        self, server: ServerRef, request_name: str, options: Mapping[str, object], kind: type[T]
    ) -> T | ServerReply:
        try:
            return await self._requests.ask(server, request_name, options, kind, until_s=self._until_s)
        except TimeoutError:
            self._late.add(server.name)
            return ServerReply(server=server, error="no response in time", code=UNAVAILABLE)

    async def _ask_each(
        self, servers: Iterable[ServerRef], request_name: str, options: Mapping[str, object], kind: type[T]
    ) -> list[T]:
        replies = await asyncio.gather(*(self._ask(server, request_name, options, kind) for server in servers))
        return [reply for reply in replies if not isinstance(reply, ServerReply)]

    async def _describe(self, ref: ServerRef) -> Server | ServerReply:
        statistics, router = await asyncio.gather(
            self._ask(ref, "STATSZ", {}, Statistics), self._ask(ref, "NODEZ", {}, RouterReport)
        )
        if isinstance(statistics, ServerReply):
            return statistics
        return Server(ref, statistics, router if isinstance(router, RouterReport) else None)

    async def _inspect_jetstream(
        self, known: Sequence[ServerRef], describing: asyncio.Task[Server | ServerReply]
    ) -> list[JetStreamReport]:
        """Ask the nodes of this cluster at once, since any of them may hang or lack JetStream, and then their peers."""
        routes = (
            {route.name for route in local.statistics.routes}
            if isinstance(local := await describing, Server)
            else set()
        )
        cluster, options = [ref for ref in known if ref == self._local or ref.name in routes], _ask_for([], True)
        reports = await self._ask_each(cluster, "GROUPZ", options, JetStreamReport)
        peers = [ServerRef(server_id, name) for report in reports[:1] for name, server_id in report.reachable.items()]
        reports += await self._ask_each(
            [ref for ref in peers if ref not in cluster], "GROUPZ", options, JetStreamReport
        )
        return list({report.name: report for report in reports}.values())

    async def _compute_quorums(self, reports: list[JetStreamReport]) -> list[GroupQuorum]:
        """Ask for every node's view of the streams that any node finds degraded."""
        views, suspects = reports, {name for report in reports for name in report.findings.degraded}
        if suspects:
            nodes = [ServerRef(report.reachable.get(report.name, ""), report.name) for report in reports]
            views = await self._ask_each(nodes, "GROUPZ", _ask_for(sorted(suspects), False), JetStreamReport)
        return compute_quorums(views)


def _ask_for(streams: Sequence[object], findings: bool) -> Mapping[str, object]:
    return {"only": msgspec.to_builtins(streams), "findings": findings}
