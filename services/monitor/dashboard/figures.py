"""The figures of the dashboard, from what all servers told (reference: operations 6). Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, TypedDict

from services.monitor.cluster.sources import sources_of
from services.monitor.fleet import Told

SLOW: Final = "Slow Consumer"
SLOW_MAX: Final = 20
STREAMS_MAX: Final = 200
CONSUMERS_MAX: Final = 50
"""Consumers that are shown: those with most to do."""


def server_figures(statistics: Sequence[Told], health: Sequence[Told]) -> list[dict[str, Any]]:
    """One entry for each server, also for those that did not answer, which have an `error`."""
    by_id = {each.server.id: each for each in health}
    # A server that was killed and restarted is still known under its old id.
    answering = {told.server.name for told in statistics if not told.error}
    current = [told for told in statistics if not (told.error and told.server.name in answering)]
    return [_server(told, by_id.get(told.server.id)) for told in current]


def _server(told: Told, health: Told | None) -> dict[str, Any]:
    shown: dict[str, Any] = {"id": told.server.id, "name": told.server.name}
    if told.error:
        return shown | {"error": told.error}
    data: Mapping[str, Any] = told.data
    received = data.get("received_from_clients") or data["received"]
    sent = data.get("sent_to_clients") or data["sent"]
    return shown | {
        "health": _health(health),
        "started_ms": _milliseconds(data["start"]),
        "cpu": data["cpu"],
        "cores": data["cores"],
        "memory": data["mem"],
        "connections": data["connections"],
        "subscriptions": data["subscriptions"],
        "slow_consumers": data["slow_consumers"],
        **_traffic(received, sent),
        "routes": _routes(data.get("routes") or ()),
    }


def _health(told: Told | None) -> str:
    if told is None:
        return "unknown"
    data = told.data or {}
    return "ok" if data.get("status") == "ok" else str(told.error or data.get("error") or data.get("status", "unknown"))


def _routes(routes: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """One entry for each other server, over all connections to it."""
    sums: dict[str, int] = {}
    for route in routes:
        name = route.get("name", "")
        sums[name] = sums.get(name, 0) + route["sent"]["msgs"]
    return [{"name": name, "out_msgs": sent} for name, sent in sums.items()]


def account_figures(accounts: Sequence[Told]) -> list[dict[str, Any]]:
    """The accounts in use, summed over all servers."""
    sums: dict[str, dict[str, Any]] = {}
    for told in accounts:
        for each in (told.data or {}).get("account_statz") or ():
            row = {
                "connections": each["conns"],
                "leafnodes": each["leafnodes"],
                "subscriptions": each["num_subscriptions"],
                "slow_consumers": each["slow_consumers"],
                **_traffic(each["received"], each["sent"]),
            }
            known = sums.setdefault(each["acc"], dict.fromkeys(row, 0))
            for name, value in row.items():
                known[name] += value
    return [{"id": name, **row} for name, row in sorted(sums.items())]


def slow_figures(closed: Sequence[Told]) -> list[dict[str, Any]]:
    """The last clients that were cut because they did not keep up, the latest first."""
    found = [
        {
            "server": told.server.name,
            **{name: each.get(name, "") for name in ("name", "account", "ip", "port", "reason", "stop")},
        }
        for told in closed
        for each in (told.data or {}).get("connections") or ()
        if str(each.get("reason", "")).startswith(SLOW)
    ]
    return sorted(found, key=lambda each: str(each["stop"]), reverse=True)[:SLOW_MAX]


def stream_figures(told: Sequence[Told]) -> list[dict[str, Any]]:
    """The streams in the order of their names."""
    found = _streams(told)
    return [
        {
            "id": f"{account} {name}", "account": account, "name": name, "leader": leader,
            "messages": stream["state"]["messages"], "bytes": stream["state"]["bytes"],
            "stored": stream["state"]["last_seq"], "consumers": stream["state"]["consumer_count"],
        }
        for (account, name), (leader, stream) in sorted(found.items())
    ][:STREAMS_MAX]  # fmt: skip


class SourceFigures(TypedDict):
    """A mirror or source."""

    account: str
    stream: str
    origin: str
    lag: int
    problem: str


def source_figures(told: Sequence[Told]) -> list[SourceFigures]:
    """Those with a problem first."""
    found = [
        SourceFigures(
            account=account,
            stream=name,
            origin=f"{each.name} {each.external.api}".strip(),
            lag=each.lag,
            problem=each.problem,
        )
        for (account, name), (_, stream) in sorted(_streams(told).items())
        for each in sources_of(stream)
    ]
    return sorted(found, key=lambda each: not each["problem"])[:STREAMS_MAX]


def consumer_figures(told: Sequence[Told]) -> list[dict[str, Any]]:
    """The consumers that have most to do, the busiest first."""
    found = [
        {
            "id": f"{account} {name} {consumer['name']}", "account": account, "stream": name, "name": consumer["name"],
            "pending": consumer["num_pending"], "unacknowledged": consumer["num_ack_pending"],
            "redelivered": consumer["num_redelivered"], "sent": consumer["delivered"]["consumer_seq"],
        }
        for (account, name), (_, stream) in _streams(told).items()
        for consumer in stream.get("consumer_detail") or ()
    ]  # fmt: skip
    return sorted(found, key=lambda each: (-each["pending"] - each["unacknowledged"], each["id"]))[:CONSUMERS_MAX]


def _streams(told: Sequence[Told]) -> dict[tuple[str, str], tuple[str, Mapping[str, Any]]]:
    """Each stream by account and name, with its leader: as that tells it, or the first server that has it."""
    found: dict[tuple[str, str], tuple[str, Mapping[str, Any]]] = {}
    for each in told:
        for account in (each.data or {}).get("account_details") or ():
            for stream in account.get("stream_detail") or ():
                key = (account["name"], stream["name"])
                leader = (stream.get("cluster") or {}).get("leader", each.server.name)
                if key not in found or leader == each.server.name:
                    found[key] = leader, stream
    return found


def consumer_count(told: Sequence[Told]) -> int:
    """How many consumers there are on all servers."""
    return sum((each.data or {}).get("consumers", 0) for each in told)


def has_jetstream(told: Sequence[Told]) -> bool:
    """Whether any server has it enabled."""
    return any(each.data and not each.data.get("disabled") for each in told)


def _traffic(received: Mapping[str, int], sent: Mapping[str, int]) -> dict[str, int]:
    return {
        "in_msgs": received["msgs"], "in_bytes": received["bytes"], "out_msgs": sent["msgs"], "out_bytes": sent["bytes"],
    }  # fmt: skip


def _milliseconds(text: str) -> int:
    """RFC 3339, whose fraction may be finer than Python reads."""
    whole, _, rest = text.partition(".")
    zone = rest.lstrip("0123456789") if rest else ""
    return int(datetime.fromisoformat((whole + zone).replace("Z", "+00:00")).timestamp() * 1000)
