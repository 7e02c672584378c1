"""Fetch typed reports from the servers."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from services.monitor.system.client import ServerQueryClient, ServerRef
from services.monitor.system.shapes import instance_of
from services.shared.system.reports import JetStreamReport, RouterReport

T = TypeVar("T")

ROUTER_REPORT: Final = instance_of(RouterReport)
JETSTREAM_REPORT: Final = instance_of(JetStreamReport)


async def fetch(
    servers: ServerQueryClient, server: ServerRef, request_name: str, options: Mapping[str, object], kind: type[T]
) -> T | None:
    """Return a server's response, or None if it sends none that is a `kind`."""
    response = await servers.query_one(request_name, options, server, instance_of(kind))
    return None if response.error else msgspec.convert(response.data, kind)


async def fetch_each(
    servers: ServerQueryClient,
    targets: Sequence[ServerRef],
    request_name: str,
    options: Mapping[str, object],
    kind: type[T],
) -> dict[ServerRef, T]:
    """Return the responses of those `targets` that send one."""
    responses = await asyncio.gather(*(fetch(servers, target, request_name, options, kind) for target in targets))
    return {target: response for target, response in zip(targets, responses, strict=True) if response is not None}


async def fetch_router_report(servers: ServerQueryClient, server: ServerRef) -> RouterReport | None:
    """Return a server's `NODEZ` report, or None if it is a nats-server or does not respond."""
    return await fetch(servers, server, "NODEZ", {}, RouterReport)


async def fetch_jetstream_reports(
    servers: ServerQueryClient, *, account: str = "", stream: str = ""
) -> list[JetStreamReport]:
    """Return the reports on all streams, with the consumers of the given one."""
    return await fetch_group_reports(servers, {"account": account, "stream": stream})


async def fetch_group_reports(servers: ServerQueryClient, options: Mapping[str, object]) -> list[JetStreamReport]:
    """Return the `GROUPZ` reports of all reachable JetStream nodes, local node first.

    The list is empty if the local node does not respond.
    """
    if (local := await fetch(servers, servers.local, "GROUPZ", options, JetStreamReport)) is None:
        return []
    peers = [ServerRef(server_id, name) for name, server_id in local.reachable.items() if name != local.name]
    return [local, *(await fetch_each(servers, peers, "GROUPZ", options, JetStreamReport)).values()]
