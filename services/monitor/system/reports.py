"""Fetch `NODEZ` and `GROUPZ` reports."""

from __future__ import annotations

import asyncio
from typing import Final

import msgspec

from services.monitor.system.client import ServerQueryClient, ServerRef
from services.monitor.system.shapes import instance_of
from services.shared.system.reports import JetStreamReport, RouterReport

ROUTER_REPORT: Final = instance_of(RouterReport)
JETSTREAM_REPORT: Final = instance_of(JetStreamReport)


async def fetch_router_report(servers: ServerQueryClient, server: ServerRef) -> RouterReport | None:
    """Return a server's `NODEZ` report, or None if it is a nats-server or does not respond."""
    response = await servers.query_one("NODEZ", {}, server, ROUTER_REPORT)
    return None if response.error else msgspec.convert(response.data, RouterReport)


async def fetch_jetstream_reports(
    servers: ServerQueryClient, *, account: str = "", stream: str = ""
) -> list[JetStreamReport]:
    """Return the reports of all reachable JetStream nodes, local node first.

    The list is empty if the local node does not respond.
    """

    async def fetch(server: ServerRef) -> list[JetStreamReport]:
        response = await servers.query_one("GROUPZ", {"account": account, "stream": stream}, server, JETSTREAM_REPORT)
        return [] if response.error else [msgspec.convert(response.data, JetStreamReport)]

    local = await fetch(servers.local)
    peers = [
        ServerRef(server_id, name)
        for report in local
        for name, server_id in report.reachable.items()
        if name != report.name
    ]
    return local + [report for reports in await asyncio.gather(*map(fetch, peers)) for report in reports]
