"""Tests for aggregating server replies into dashboard statistics."""

from __future__ import annotations

from typing import Any

from services.monitor.console.endpoints import render_shell
from services.monitor.dashboard.stats import (
    build_account_stats,
    build_consumer_stats,
    build_server_stats,
    build_stream_stats,
    list_slow_consumers,
)
from services.monitor.system.client import ServerRef, ServerReply
from tests.kit.monitoring import make_reply

N1, N2 = ServerRef("A", "n1"), ServerRef("B", "n2")
STATISTICS: dict[str, Any] = {
    "start": "2026-11-24T10:00:00.123456789Z",
    "mem": 1,
    "cores": 2,
    "cpu": 3.5,
    "connections": 4,
    "subscriptions": 5,
    "slow_consumers": 0,
    "sent": {"msgs": 9, "bytes": 90},
    "received": {"msgs": 8, "bytes": 80},
    "sent_to_clients": {"msgs": 7, "bytes": 70},
    "received_from_clients": {"msgs": 6, "bytes": 60},
    "routes": [{"name": "n2", "sent": {"msgs": 1}}, {"name": "n2", "sent": {"msgs": 2}}],
}


def test_server_row_has_client_traffic_and_summed_routes() -> None:
    replies = [make_reply(N1, STATISTICS), ServerReply(server=N2, error="no response", code=503)]
    healthy, unresponsive = build_server_stats(replies, [make_reply(N1, {"status": "ok"})])
    assert (healthy["health"], healthy["in_msgs"], healthy["out_bytes"]) == ("ok", 6, 70)
    assert healthy["routes"] == [{"name": "n2", "out_msgs": 3}]
    assert healthy["started_ms"] == 1795514400000
    assert unresponsive == {"id": "B", "name": "n2", "error": "no response"}


def test_accounts_are_summed_over_servers() -> None:
    row = {
        "acc": "A",
        "conns": 1,
        "leafnodes": 0,
        "num_subscriptions": 2,
        "slow_consumers": 0,
        "sent": {"msgs": 3, "bytes": 4},
        "received": {"msgs": 5, "bytes": 6},
    }
    replies = [make_reply(server, {"account_statz": [row]}) for server in (N1, N2)]
    (stats,) = build_account_stats([*replies, ServerReply(server=N1, error="gone", code=503)])
    assert (stats["id"], stats["connections"], stats["in_msgs"]) == ("A", 2, 10)


def test_slow_consumers_are_listed_newest_first() -> None:
    rows = [
        {"name": "a", "reason": "Slow Consumer (Pending Bytes)", "stop": "2026-11-24T10:00:00Z"},
        {"name": "b", "reason": "Client Closed", "stop": "2026-11-24T10:00:01Z"},
        {"name": "c", "reason": "Slow Consumer (Write Deadline)", "stop": "2026-11-24T10:00:02Z"},
    ]
    assert [row["name"] for row in list_slow_consumers([make_reply(N1, {"connections": rows})])] == ["c", "a"]


def make_stream_reply(server: ServerRef, *, messages: int = 0, pending: tuple[int, ...] = ()) -> ServerReply:
    """Build a reply with a stream led by `n2`, and one consumer for each count in `pending`."""
    state = {"messages": messages, "bytes": 1, "last_seq": messages, "consumer_count": len(pending)}
    idle = {"num_ack_pending": 0, "num_redelivered": 0, "delivered": {"consumer_seq": 1}}
    consumers = [{"name": f"c{index}", "num_pending": count, **idle} for index, count in enumerate(pending)]
    stream = {"name": "S", "cluster": {"leader": "n2"}, "state": state, "consumer_detail": consumers}
    return make_reply(server, {"account_details": [{"name": "A", "stream_detail": [stream]}]})


def test_stream_row_comes_from_leader() -> None:
    (stats,) = build_stream_stats([make_stream_reply(N1, messages=5), make_stream_reply(N2, messages=6)])
    assert (stats["leader"], stats["messages"]) == ("n2", 6)


def test_consumers_are_sorted_by_backlog() -> None:
    stats = build_consumer_stats([make_stream_reply(N1, pending=(9, 9, 9)), make_stream_reply(N2, pending=(1, 7, 3))])
    assert [(row["name"], row["pending"]) for row in stats] == [("c1", 7), ("c2", 3), ("c0", 1)]


def test_page_is_self_contained_and_sets_csp() -> None:
    page = render_shell()
    text = page.body.decode().replace("http://www.w3.org/2000/svg", "")
    assert "http://" not in text
    assert "https://" not in text
    assert "/*style*/" not in text
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
