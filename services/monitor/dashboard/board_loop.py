"""Answers the dashboard: the page, and figures that are asked of all servers at most once a second, however many look."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any, Final

import msgspec
from starlette.requests import Request

from services.monitor.answers import Answer
from services.monitor.cluster.reports_loop import jetstream_reports, router_report
from services.monitor.dashboard.cluster import cluster_figures
from services.monitor.dashboard.figures import (
    account_figures,
    consumer_count,
    consumer_figures,
    has_jetstream,
    server_figures,
    slow_figures,
    source_figures,
    stream_figures,
)
from services.monitor.dashboard.page import dashboard_page
from services.monitor.fleet import ALL, Fleet

FRESH_NS: Final = 1_000_000_000
CLOSED_MAX: Final = 256
"""Closed connections of each server that are searched for slow consumers."""
CONSUMERS_ASKED_MAX: Final = 1_000
"""Where there are more consumers, servers are not asked for the figures of each."""


class Board:
    """The dashboard of one monitor."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._page: Answer | None = None
        self._asking = asyncio.Lock()
        self._told = b""
        self._asked_ns = -FRESH_NS
        self._cut = 0
        self._consumers = 0
        self._slow: list[dict[str, Any]] = []

    async def page(self, request: Request) -> Answer:
        """`/ui`."""
        if self._page is None:
            self._page = dashboard_page()
        return self._page

    async def data(self, request: Request) -> Answer:
        """`/ui/data`: the figures as JSON."""
        async with self._asking:
            if time.monotonic_ns() - self._asked_ns >= FRESH_NS:
                self._told = json.dumps(msgspec.to_builtins(await self._figures())).encode()
                self._asked_ns = time.monotonic_ns()
        return Answer(200, self._told, "application/json", {"Cache-Control": "no-store"})

    async def _figures(self) -> dict[str, Any]:
        ask = self._fleet.ask
        statistics, health, accounts, streams, listener = await asyncio.gather(
            ask("STATSZ", server=ALL), ask("HEALTHZ", server=ALL), ask("ACCSTATZ", server=ALL),
            ask("JSZ", {"streams": True, "consumer": self._consumers <= CONSUMERS_ASKED_MAX}, server=ALL), ask("VARZ"),
        )  # fmt: skip
        self._consumers = consumer_count(streams)
        servers = server_figures(statistics, health)
        present = [each.server for each in statistics if not each.error]
        reports = await asyncio.gather(*(router_report(self._fleet, server) for server in present))
        routers = {server.name: report for server, report in zip(present, reports, strict=True) if report}
        listed = {server["name"]: "error" not in server for server in servers}
        cluster = cluster_figures(
            routers, await jetstream_reports(self._fleet), own=self._fleet.own.name, listed=listed
        )
        servers += [{"id": name, "name": name, "error": "missing"} for name in cluster.missing]
        cut = sum(each.get("slow_consumers", 0) for each in servers)
        if cut != self._cut:
            options = {"state": 1, "sort": "stop", "limit": CLOSED_MAX, "auth": True}
            self._slow, self._cut = slow_figures(await ask("CONNZ", options, server=ALL)), cut
        return {
            "own": self._fleet.own.name,
            "cluster": ((listener[0].data or {}).get("cluster") or {}).get("name", ""),
            "now_ms": time.time_ns() // 1_000_000,
            "servers": servers,
            "nodes": cluster.nodes,
            "groups": cluster.groups,
            "sources": source_figures(streams),
            "accounts": account_figures(accounts),
            "slow": self._slow,
            "jetstream": has_jetstream(streams),
            "streams": stream_figures(streams),
            "consumers": consumer_figures(streams),
            "consumers_total": self._consumers,
        }
