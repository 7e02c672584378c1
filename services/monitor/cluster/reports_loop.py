"""Collects `NODEZ` and `GROUPZ` responses."""

from __future__ import annotations

import asyncio

import msgspec

from services.monitor.fleet import Fleet, Member
from services.shared.member.reports import JetStreamReport, RouterReport


async def router_report(fleet: Fleet, server: Member) -> RouterReport | None:
    """None for a nats-server, or a node that does not answer."""
    response = await fleet.ask_one("NODEZ", {}, server)
    return None if response.error else msgspec.json.decode(response.text, type=RouterReport)


async def jetstream_reports(fleet: Fleet, *, account: str = "", stream: str = "") -> list[JetStreamReport]:
    """The reports of all reachable JetStream nodes, this node's first. Empty if its own jetstream_node does not answer."""

    async def ask(server: Member) -> list[JetStreamReport]:
        response = await fleet.ask_one("GROUPZ", {"account": account, "stream": stream}, server)
        return [] if response.error else [msgspec.json.decode(response.text, type=JetStreamReport)]

    own = await ask(fleet.own)
    peers = [Member(server_id, name) for each in own for name, server_id in each.reachable.items() if name != each.name]
    return own + [report for reports in await asyncio.gather(*map(ask, peers)) for report in reports]
