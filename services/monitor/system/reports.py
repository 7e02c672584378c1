"""Fetch typed reports from the servers."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import TypeVar

from natsfleet.monitor.system.client import ACCOUNT_STATISTICS, ServerQueryClient, ServerRef, ServerReply
from natsfleet.monitor.system.views import Accstatz, Statistics
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.system.reports import JetStreamReport, RouterReport

T = TypeVar("T")


async def fetch_or_error(
    servers: ServerQueryClient, server: ServerRef, request_name: str, options: Mapping[str, object], kind: type[T]
) -> T | ServerReply:
    """Return a server's response, or a reply with an error if it sends none that is a `kind`."""
    reply = await servers.query_one(request_name, options, server, kind)
    return reply if reply.error else reply.read(kind)


async def fetch(
    servers: ServerQueryClient, server: ServerRef, request_name: str, options: Mapping[str, object], kind: type[T]
) -> T | None:
    """Return a server's response, or None if it sends none that is a `kind`."""
    response = await fetch_or_error(servers, server, request_name, options, kind)
    return None if isinstance(response, ServerReply) else response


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
    servers: ServerQueryClient, *, account: str = "", stream: str = "", or_from_peer: bool = False
) -> list[JetStreamReport]:
    """Return the `GROUPZ` reports of all reachable JetStream nodes, with the consumers of the given stream.

    The local node comes first. If it does not respond, the list is empty, unless `or_from_peer` lets another node of
    the cluster take its place.
    """
    options = {"account": account, "stream": stream}
    found = await fetch_each(servers, [servers.local], "GROUPZ", options, JetStreamReport)
    if not found and or_from_peer and (local := await fetch(servers, servers.local, "STATSZ", {}, Statistics)):
        routes = {route.name for route in local.routes}
        cluster = [ref for ref in await servers.list_servers() if ref.name in routes]
        found = await fetch_each(servers, cluster, "GROUPZ", options, JetStreamReport)
    names = {report.name for report in found.values()}
    reachable = next(iter(found.values())).reachable if found else {}
    peers = [ServerRef(server_id, name) for name, server_id in reachable.items() if name not in names]
    return [*found.values(), *(await fetch_each(servers, peers, "GROUPZ", options, JetStreamReport)).values()]


class AmbiguousAccountError(Exception):
    """Several account JWTs have the name."""


async def resolve_account(servers: ServerQueryClient, name: str) -> str:
    """Return the ID of the account with this ID or JWT name. An unknown name is returned as it is."""
    if name in ("", GLOBAL_ACCOUNT):
        return GLOBAL_ACCOUNT
    page = await fetch(servers, servers.local, ACCOUNT_STATISTICS, {"include_unused": True}, Accstatz) or Accstatz()
    found = sorted(row.acc for row in page.account_statz or () if name in (row.acc, row.name))
    if name in found or not found:
        return name
    if len(found) > 1:
        raise AmbiguousAccountError(f"several accounts are named {name!r}; use one of the keys {', '.join(found)}")
    return found[0]
