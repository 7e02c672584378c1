"""The HTTP handler for `/ui/data`. Servers are polled at most once a second, regardless of the number of requests."""

from __future__ import annotations

import asyncio
import json
import time
from typing import Any, Final

import msgspec
from starlette.requests import Request

from services.monitor.dashboard import shapes
from services.monitor.dashboard.cluster import build_cluster_stats
from services.monitor.dashboard.stats import (
    build_account_stats,
    build_consumer_stats,
    build_server_stats,
    build_source_stats,
    build_stream_stats,
    count_consumers,
    has_jetstream,
    list_slow_consumers,
)
from services.monitor.system.client import ALL_SERVERS, ServerQueryClient
from services.monitor.system.reports import fetch_jetstream_reports, fetch_router_report
from services.monitor.web.responses import HttpResponse

CACHE_TTL_NS: Final = 1_000_000_000
CLOSED_CONNECTIONS_MAX: Final = 256
"""Number of closed connections per server to scan for slow consumers."""
CONSUMER_DETAILS_MAX: Final = 1_000
"""Per-consumer details are not requested if there are more consumers than this."""


class Dashboard:
    """Serves and caches the statistics."""

    def __init__(self, servers: ServerQueryClient) -> None:
        self._servers = servers
        self._refresh_lock = asyncio.Lock()
        self._cached_body = b""
        self._refreshed_ns = -CACHE_TTL_NS
        self._slow_count = 0
        self._consumer_count = 0
        self._slow_consumers: list[dict[str, Any]] = []

    async def serve_data(self, request: Request) -> HttpResponse:
        """Serve `/ui/data`: the statistics as JSON."""
        async with self._refresh_lock:
            if time.monotonic_ns() - self._refreshed_ns >= CACHE_TTL_NS:
                self._cached_body = json.dumps(msgspec.to_builtins(await self._collect_stats())).encode()
                self._refreshed_ns = time.monotonic_ns()
        return HttpResponse(200, self._cached_body, "application/json", {"Cache-Control": "no-store"})

    async def _collect_stats(self) -> dict[str, Any]:
        query = self._servers.query
        statistics, health, accounts, streams, varz = await asyncio.gather(
            query("STATSZ", server=ALL_SERVERS, shape=shapes.STATSZ),
            query("HEALTHZ", server=ALL_SERVERS, shape=shapes.HEALTHZ),
            query("ACCSTATZ", server=ALL_SERVERS, shape=shapes.ACCSTATZ),
            query(
                "JSZ",
                {"streams": True, "consumer": self._consumer_count <= CONSUMER_DETAILS_MAX},
                server=ALL_SERVERS,
                shape=shapes.JSZ,
            ),
            query("VARZ", shape=shapes.VARZ),
        )
        self._consumer_count = count_consumers(streams)
        servers = build_server_stats(statistics, health)
        responding = [entry.server for entry in statistics if not entry.error]
        reports = await asyncio.gather(*(fetch_router_report(self._servers, server) for server in responding))
        routers = {server.name: report for server, report in zip(responding, reports, strict=True) if report}
        listed = {server["name"]: "error" not in server for server in servers}
        cluster = build_cluster_stats(
            routers, await fetch_jetstream_reports(self._servers), local_name=self._servers.local.name, listed=listed
        )
        servers += [{"id": name, "name": name, "error": "missing"} for name in cluster.missing]
        slow_count = sum(entry.get("slow_consumers", 0) for entry in servers)
        if slow_count != self._slow_count:
            options = {"state": 1, "sort": "stop", "limit": CLOSED_CONNECTIONS_MAX, "auth": True}
            self._slow_consumers, self._slow_count = (
                list_slow_consumers(await query("CONNZ", options, server=ALL_SERVERS, shape=shapes.CONNZ)),
                slow_count,
            )
        return {
            "own": self._servers.local.name,
            "cluster": ((varz[0].data or {}).get("cluster") or {}).get("name", ""),
            "now_ms": time.time_ns() // 1_000_000,
            "servers": servers,
            "nodes": cluster.nodes,
            "groups": cluster.groups,
            "sources": build_source_stats(streams),
            "accounts": build_account_stats(accounts),
            "slow": self._slow_consumers,
            "jetstream": has_jetstream(streams),
            "streams": build_stream_stats(streams),
            "consumers": build_consumer_stats(streams),
            "consumers_total": self._consumer_count,
        }
