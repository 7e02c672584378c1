"""`/ui/data`: the console's view of the cluster as one JSON document, for scripts.

The servers come from the observation that the pages share. The observation lacks whatever grows with the accounts and
streams, so that is requested from its running servers, as a page does.
"""

from __future__ import annotations

import asyncio
import json
import math
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias

import msgspec
from starlette.requests import Request

from natsfleet.monitor.cluster.quorum import GroupQuorum, compute_quorums
from natsfleet.monitor.problems.observation import Observation, Server
from natsfleet.monitor.problems.watcher import FRESH_S, ProblemWatcher
from natsfleet.monitor.system.client import ACCOUNT_STATISTICS, WRONG_SHAPE, ServerQueryClient, ServerRef, ServerReply
from natsfleet.monitor.system.jsz import HostedStream, Jsz
from natsfleet.monitor.system.reports import fetch, fetch_each, fetch_jetstream_reports, fetch_or_error
from natsfleet.monitor.system.views import Accstatz, Connz, Healthz, Varz, Volume, group_by_account
from natsfleet.monitor.web.responses import HttpResponse
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.problems.harm_checks import NodeReports
from natsfleet.shared.system.reports import JetStreamReport, StreamName

ROWS_MAX: Final = 200
"""The limit for groups, for streams and for sources."""
CONSUMERS_MAX: Final = 50
CONSUMER_DETAILS_MAX: Final = 1_000
"""No consumer is listed if the servers have more than this many."""
SLOW_CONSUMERS_MAX: Final = 20
_LAST_CLOSED: Final = {"state": 1, "sort": "stop", "limit": 256, "auth": True}

Row: TypeAlias = Mapping[str, object]
"""An object of the response, which is only encoded."""


class _Stream(NamedTuple):
    account: str
    name: str
    leader: str
    detail: HostedStream


class Summary:
    """Serves `/ui/data`. It queries the servers at most once a second, regardless of the number of requests."""

    def __init__(self, servers: ServerQueryClient, watcher: ProblemWatcher) -> None:
        self._servers = servers
        self._watcher = watcher
        self._building = asyncio.Lock()
        self._body, self._built_s = b"", -math.inf
        self._consumer_count = 0
        self._slow_count, self._slow_rows = 0, list[Row]()

    async def serve(self, request: Request) -> HttpResponse:
        async with self._building:
            if time.monotonic() - self._built_s >= FRESH_S:
                self._body = json.dumps(msgspec.to_builtins(await self._build())).encode()
                self._built_s = time.monotonic()
        return HttpResponse(200, self._body, "application/json", {"Cache-Control": "no-store"})

    async def _build(self) -> Row:
        client, seen = self._servers, (await self._watcher.check(may_be_stale=False)).seen
        running = [each for each in seen.known if isinstance(each, Server)]
        refs = [each.ref for each in running]
        details = {"streams": True, "consumer": self._consumer_count <= CONSUMER_DETAILS_MAX}
        health, accounts, jsz, varz, reports = await asyncio.gather(
            asyncio.gather(*(fetch_or_error(client, ref, "HEALTHZ", {}, Healthz) for ref in refs)),
            fetch_each(client, refs, ACCOUNT_STATISTICS, {}, Accstatz),
            fetch_each(client, refs, "JSZ", details, Jsz),
            fetch(client, client.local, "VARZ", {}, Varz),
            fetch_jetstream_reports(client),
        )
        self._consumer_count = sum(page.consumers for page in jsz.values())
        if (slow_count := sum(each.statistics.slow_consumers for each in running)) != self._slow_count:
            self._slow_rows = _slow_rows(await fetch_each(client, refs, "CONNZ", _LAST_CLOSED, Connz))
            self._slow_count = slow_count
        groups, streams = compute_quorums(reports), _list_streams(jsz)
        groups.sort(key=lambda each: (each.has_quorum, not each.is_degraded, each.account, each.stream))
        return {
            "own": seen.local_name,
            "cluster": varz.cluster.name if varz else "",
            "now_ms": time.time_ns() // 1_000_000,
            "servers": _server_rows(seen, dict(zip(refs, health, strict=True)), groups),
            "silent": sorted({*seen.absent, *(ref.name for ref in refs if ref not in accounts or ref not in jsz)}),
            "nodes": _node_rows(seen, reports),
            "groups": [_group_row(group) for group in groups[:ROWS_MAX]],
            "sources": _source_rows(streams),
            "accounts": _account_rows(accounts.values()),
            "slow": self._slow_rows,
            "jetstream": any(not page.disabled for page in jsz.values()),
            "streams": [_stream_row(stream) for stream in streams[:ROWS_MAX]],
            "consumers": _consumer_rows(streams),
            "consumers_total": self._consumer_count,
        }


def _server_rows(
    seen: Observation, health: Mapping[ServerRef, Healthz | ServerReply], groups: Sequence[GroupQuorum]
) -> list[Row]:
    rows = list[Row]()
    for each in seen.known:
        if isinstance(each, Server):
            rows.append(_running_row(each, health[each.ref]))
        elif each.server.name in seen.silent:
            rows.append(_failed_row(each.server, each.error))
    return rows + [_failed_row(ServerRef(name, name), "missing") for name in _find_unknown(seen, groups)]


def _find_unknown(seen: Observation, groups: Sequence[GroupQuorum]) -> list[str]:
    """Return the absent members of the meta group that have no row, or without one the unreachable routes."""
    local = seen.servers.get(seen.local_name)
    if local and local.router and not any(len(group.replicas) > 1 for group in groups):
        # A server that has just died still has a row under its name.
        return [] if seen.silent else local.router.unreachable_routes
    members = (replica.server for group in groups if not group.stream for replica in group.replicas)
    return [name for name in members if name not in seen.servers and name not in seen.silent]


def _failed_row(ref: ServerRef, error: str) -> Row:
    return {"id": ref.id, "name": ref.name, "error": error}


def _running_row(server: Server, health: Healthz | ServerReply) -> Row:
    statistics = server.statistics
    try:
        started_s = int(datetime.fromisoformat(statistics.start).timestamp())
    except ValueError:
        return _failed_row(server.ref, WRONG_SHAPE)
    return {
        "id": server.ref.id,
        "name": server.ref.name,
        "health": (health.error or health.status) if isinstance(health, Healthz) else health.error,
        "started_ms": started_s * 1000,
        "cpu": statistics.cpu,
        "cores": statistics.cores,
        "memory": statistics.mem,
        "connections": statistics.connections,
        "subscriptions": statistics.subscriptions,
        "slow_consumers": statistics.slow_consumers,
        **_traffic(received=statistics.client_received, sent=statistics.client_sent),
        "routes": [{"name": peer.name, "out_msgs": peer.sent.msgs} for peer in statistics.sum_routes()],
    }


def _traffic(*, received: Volume, sent: Volume) -> Row:
    return {"in_msgs": received.msgs, "in_bytes": received.bytes, "out_msgs": sent.msgs, "out_bytes": sent.bytes}


def _node_rows(seen: Observation, reports: Iterable[JetStreamReport]) -> list[Row]:
    by_name = {report.name: report for report in reports}
    nodes = (NodeReports(name, each.router, by_name.get(name)) for name, each in seen.servers.items() if each.router)
    return [
        {
            "name": node.name,
            "memory": {process.role: process.resident_bytes for process in node.processes},
            "disk": node.jetstream.disk if node.jetstream else None,
        }
        for node in nodes
    ]


def _group_row(group: GroupQuorum) -> Row:
    lags = [replica.lag for replica in group.replicas if replica.lag is not None]
    return {
        "account": group.account,
        "stream": group.stream,
        "leader": group.leader,
        "healthy": len(group.healthy),
        "replicas": max(len(group.replicas), group.configured_replicas),
        "lag": max(lags, default=0) if len(lags) == len(group.replicas) else None,
        "has_quorum": group.has_quorum,
        "problems": group.problems,
    }


def _account_rows(pages: Iterable[Accstatz]) -> list[Row]:
    return [
        {
            "id": account,
            "connections": sum(row.conns for row in rows),
            "leafnodes": sum(row.leafnodes for row in rows),
            "subscriptions": sum(row.num_subscriptions for row in rows),
            "slow_consumers": sum(row.slow_consumers for row in rows),
            **_traffic(
                received=sum((row.received for row in rows), Volume()), sent=sum((row.sent for row in rows), Volume())
            ),
        }
        for account, rows in sorted(group_by_account(pages).items())
    ]


def _slow_rows(closed: Mapping[ServerRef, Connz]) -> list[Row]:
    """List the clients that were closed as slow consumers, the newest first."""
    rows: list[Row] = [
        {
            "server": server.name,
            "name": each.name,
            "account": "" if each.account == GLOBAL_ACCOUNT else each.account,
            "ip": each.ip,
            "port": each.port,
            "reason": each.reason,
            "stop": each.stop,
        }
        for server, page in closed.items()
        for each in page.connections or ()
        if each.reason.startswith("Slow Consumer")
    ]
    return sorted(rows, key=lambda row: str(row["stop"]), reverse=True)[:SLOW_CONSUMERS_MAX]


def _list_streams(pages: Mapping[ServerRef, Jsz]) -> list[_Stream]:
    """Sort the streams by account and name. Each is described by its leader, or else by the first server."""
    streams = dict[StreamName, _Stream]()
    for server, page in pages.items():
        for account in page.account_details or ():
            for detail in account.stream_detail or ():
                name = StreamName(account.name, detail.name)
                leader = server.name if detail.cluster.leader is None else detail.cluster.leader
                if name not in streams or leader == server.name:
                    streams[name] = _Stream(account.name, detail.name, leader, detail)
    return [streams[name] for name in sorted(streams)]


def _stream_row(stream: _Stream) -> Row:
    state = stream.detail.state
    return {
        "id": f"{stream.account} {stream.name}",
        "account": stream.account,
        "name": stream.name,
        "leader": stream.leader,
        "messages": state.messages,
        "bytes": state.bytes,
        "stored": state.last_seq,
        "consumers": state.consumer_count,
    }


def _source_rows(streams: Iterable[_Stream]) -> list[Row]:
    """List the mirrors and sources, those with a problem first."""
    rows: list[Row] = [
        {
            "account": stream.account,
            "stream": stream.name,
            "origin": f"{source.name} {source.external.api}".strip(),
            "lag": source.lag,
            "problem": source.problem,
        }
        for stream in streams
        for source in stream.detail.list_origins()
    ]
    return sorted(rows, key=lambda row: not row["problem"])[:ROWS_MAX]


def _consumer_rows(streams: Iterable[_Stream]) -> list[Row]:
    """List the consumers with the largest backlog."""
    ranked = [
        (-each.num_pending - each.num_ack_pending, f"{stream.account} {stream.name} {each.name}", stream, each)
        for stream in streams
        for each in stream.detail.consumer_detail or ()
    ]
    return [
        {
            "id": consumer_id,
            "account": stream.account,
            "stream": stream.name,
            "name": each.name,
            "pending": each.num_pending,
            "unacknowledged": each.num_ack_pending,
            "redelivered": each.num_redelivered,
            "sent": each.delivered.consumer_seq,
        }
        for _, consumer_id, stream, each in sorted(ranked, key=itemgetter(0, 1))[:CONSUMERS_MAX]
    ]
