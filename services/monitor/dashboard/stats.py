"""Aggregate the servers' replies into dashboard statistics."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, TypedDict

from services.monitor.cluster.sources import parse_sources
from services.monitor.system.client import ServerReply

SLOW_CONSUMER_REASON: Final = "Slow Consumer"
SLOW_CONSUMERS_MAX: Final = 20
STREAMS_MAX: Final = 200
CONSUMERS_MAX: Final = 50
"""Only this many consumers are shown, those with the largest backlog."""


def build_server_stats(statistics: Sequence[ServerReply], health: Sequence[ServerReply]) -> list[dict[str, Any]]:
    """Return one row per server. A server that did not respond has an `error` field."""
    by_id = {entry.server.id: entry for entry in health}
    # A server that was killed and restarted is still listed under its old ID as well.
    responding = {reply.server.name for reply in statistics if not reply.error}
    current = [reply for reply in statistics if not (reply.error and reply.server.name in responding)]
    return [_build_server_row(reply, by_id.get(reply.server.id)) for reply in current]


def _build_server_row(reply: ServerReply, health: ServerReply | None) -> dict[str, Any]:
    row: dict[str, Any] = {"id": reply.server.id, "name": reply.server.name}
    if reply.error:
        return row | {"error": reply.error}
    data: Mapping[str, Any] = reply.data
    received = data.get("received_from_clients") or data["received"]
    sent = data.get("sent_to_clients") or data["sent"]
    return row | {
        "health": _format_health(health),
        "started_ms": int(datetime.fromisoformat(data["start"]).timestamp()) * 1000,
        "cpu": data["cpu"],
        "cores": data["cores"],
        "memory": data["mem"],
        "connections": data["connections"],
        "subscriptions": data["subscriptions"],
        "slow_consumers": data["slow_consumers"],
        **_traffic(received, sent),
        "routes": _sum_routes(data.get("routes") or ()),
    }


def _format_health(reply: ServerReply | None) -> str:
    if reply is None:
        return "unknown"
    data = reply.data or {}
    return (
        "ok" if data.get("status") == "ok" else str(reply.error or data.get("error") or data.get("status", "unknown"))
    )


def _sum_routes(routes: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return one row per remote server, summed over all route connections to it."""
    sums: dict[str, int] = {}
    for route in routes:
        name = route.get("name", "")
        sums[name] = sums.get(name, 0) + route["sent"]["msgs"]
    return [{"name": name, "out_msgs": sent} for name, sent in sums.items()]


def build_account_stats(accounts: Sequence[ServerReply]) -> list[dict[str, Any]]:
    """Return one row per active account, summed over all servers."""
    sums: dict[str, dict[str, Any]] = {}
    for reply in accounts:
        for entry in (reply.data or {}).get("account_statz") or ():
            row = {
                "connections": entry["conns"],
                "leafnodes": entry["leafnodes"],
                "subscriptions": entry["num_subscriptions"],
                "slow_consumers": entry["slow_consumers"],
                **_traffic(entry["received"], entry["sent"]),
            }
            totals = sums.setdefault(entry["acc"], dict.fromkeys(row, 0))
            for name, value in row.items():
                totals[name] += value
    return [{"id": name, **row} for name, row in sorted(sums.items())]


def list_slow_consumers(closed: Sequence[ServerReply]) -> list[dict[str, Any]]:
    """Return the clients most recently disconnected as slow consumers, newest first."""
    rows = [
        {
            "server": reply.server.name,
            **{name: entry.get(name, "") for name in ("name", "account", "ip", "port", "reason", "stop")},
        }
        for reply in closed
        for entry in (reply.data or {}).get("connections") or ()
        if str(entry.get("reason", "")).startswith(SLOW_CONSUMER_REASON)
    ]
    return sorted(rows, key=lambda entry: str(entry["stop"]), reverse=True)[:SLOW_CONSUMERS_MAX]


def build_stream_stats(replies: Sequence[ServerReply]) -> list[dict[str, Any]]:
    """Return one row per stream, sorted by account and name."""
    streams = _index_streams(replies)
    return [
        {
            "id": f"{account} {name}",
            "account": account,
            "name": name,
            "leader": leader,
            "messages": stream["state"]["messages"],
            "bytes": stream["state"]["bytes"],
            "stored": stream["state"]["last_seq"],
            "consumers": stream["state"]["consumer_count"],
        }
        for (account, name), (leader, stream) in sorted(streams.items())
    ][:STREAMS_MAX]


class SourceStats(TypedDict):
    """The state of one mirror or source."""

    account: str
    stream: str
    origin: str
    lag: int
    problem: str


def build_source_stats(replies: Sequence[ServerReply]) -> list[SourceStats]:
    """Return one row per mirror or source, unhealthy ones first."""
    rows = [
        SourceStats(
            account=account,
            stream=name,
            origin=f"{entry.name} {entry.external.api}".strip(),
            lag=entry.lag,
            problem=entry.problem,
        )
        for (account, name), (_, stream) in sorted(_index_streams(replies).items())
        for entry in parse_sources(stream)
    ]
    return sorted(rows, key=lambda entry: not entry["problem"])[:STREAMS_MAX]


def build_consumer_stats(replies: Sequence[ServerReply]) -> list[dict[str, Any]]:
    """Return the consumers with the largest backlog, in descending order."""
    rows = [
        {
            "id": f"{account} {name} {consumer['name']}",
            "account": account,
            "stream": name,
            "name": consumer["name"],
            "pending": consumer["num_pending"],
            "unacknowledged": consumer["num_ack_pending"],
            "redelivered": consumer["num_redelivered"],
            "sent": consumer["delivered"]["consumer_seq"],
        }
        for (account, name), (_, stream) in _index_streams(replies).items()
        for consumer in stream.get("consumer_detail") or ()
    ]
    return sorted(rows, key=lambda entry: (-entry["pending"] - entry["unacknowledged"], entry["id"]))[:CONSUMERS_MAX]


def _index_streams(replies: Sequence[ServerReply]) -> dict[tuple[str, str], tuple[str, Mapping[str, Any]]]:
    """Map (account, stream) to the leader and stream details.

    The leader's report is preferred, otherwise the first one is used.
    """
    streams: dict[tuple[str, str], tuple[str, Mapping[str, Any]]] = {}
    for reply in replies:
        for account in (reply.data or {}).get("account_details") or ():
            for stream in account.get("stream_detail") or ():
                key = (account["name"], stream["name"])
                leader = (stream.get("cluster") or {}).get("leader", reply.server.name)
                if key not in streams or leader == reply.server.name:
                    streams[key] = leader, stream
    return streams


def count_consumers(replies: Sequence[ServerReply]) -> int:
    """Return the total number of consumers on all servers."""
    return sum((reply.data or {}).get("consumers", 0) for reply in replies)


def has_jetstream(replies: Sequence[ServerReply]) -> bool:
    """Return whether any server has JetStream enabled."""
    return any(reply.data and not reply.data.get("disabled") for reply in replies)


def _traffic(received: Mapping[str, int], sent: Mapping[str, int]) -> dict[str, int]:
    return {
        "in_msgs": received["msgs"],
        "in_bytes": received["bytes"],
        "out_msgs": sent["msgs"],
        "out_bytes": sent["bytes"],
    }
