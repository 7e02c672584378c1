"""The check behind `/healthz?leaf-remotes-connected`. It asks the router, because another role may answer `HEALTHZ`."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from natsfleet.monitor.system.client import UNAVAILABLE, ServerQueryClient, ServerReply
from natsfleet.monitor.system.reports import fetch_router_report
from natsfleet.monitor.web.query import parse_bool
from natsfleet.shared.system.healthz import Fault, HealthError, HealthzOptions, build_healthz
from natsfleet.shared.wire.json_text import encode_json

PARAMETER: Final = "leaf-remotes-connected"


async def check_remotes(
    servers: ServerQueryClient, replies: Sequence[ServerReply], query: Mapping[str, str]
) -> list[ServerReply]:
    """Make the healthy replies of servers with a disconnected remote unhealthy, if the query asks for it."""
    if query.get(PARAMETER) != "" and not parse_bool(query, PARAMETER):
        return list(replies)
    options = HealthzOptions(details=parse_bool(query, "details"))

    async def check(reply: ServerReply) -> ServerReply:
        if reply.error or reply.data.get("status") != "ok":
            return reply
        report = await fetch_router_report(servers, reply.server)
        if report is None:
            error = "the server does not report its leafnode remotes"
        elif report.leaf_remotes_connected < report.leaf_remotes:
            error = f"{report.leaf_remotes_connected} of {report.leaf_remotes} leafnode remotes are connected"
        else:
            return reply
        health = build_healthz(options, [Fault(UNAVAILABLE, HealthError(type="CONNECTION", error=error))])
        return ServerReply(server=reply.server, raw_json=encode_json(health))

    return await asyncio.gather(*map(check, replies))
