"""How `/ui/data` combines the replies of several servers."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from typing import Any

from starlette.requests import Request

from natsfleet.monitor.console.summary import Summary
from natsfleet.monitor.problems.watcher import ProblemWatcher
from natsfleet.monitor.system.client import ServerQueryClient
from natsfleet.monitor.system.history import History
from natsfleet.monitor.system.link import LinkTimeoutError, ReplyHandler
from natsfleet.shared.process.role_plan import Identity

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
    "routes": [{"name": "n2", "sent": {"msgs": 1, "bytes": 1}}, {"name": "n2", "sent": {"msgs": 2, "bytes": 2}}],
}


class FakeLink:
    """Has each server's data by its ID and the request's name. Any other request gets no response."""

    def __init__(self, names: dict[str, str], replies: dict[str, dict[str, Any]]) -> None:
        self._names, self._replies = names, replies
        self.asked: list[str] = []

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        *_, server_id, name = subject.split(".")
        self.asked.append(name)
        others = [{"id": key, "name": value} for key, value in self._names.items() if key != "A"]
        if (data := {"servers": others} if name == "SERVERZ" else self._replies[server_id].get(name)) is None:
            raise LinkTimeoutError("no response within 3 s")
        return json.dumps({"server": {"id": server_id}, "data": data}).encode()

    async def gather(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        for server_id in self._names:
            with suppress(LinkTimeoutError):
                on_reply(await self.request(f"{server_id}.{subject.rpartition('.')[2]}", body, timeout_s=timeout_s))


def build_link(*, names: tuple[str, ...] = ("n1", "n2", "n3"), **replies: dict[str, Any] | None) -> FakeLink:
    """The local server has the ID `A`. A server whose replies are None does not respond."""
    data = {key: {} if each is None else {"STATSZ": STATISTICS} | each for key, each in replies.items()}
    return FakeLink(dict(zip(replies, names, strict=False)), data)


def summarize(link: FakeLink, *, requests: int = 1) -> dict[str, Any]:
    async def serve() -> bytes:
        servers = ServerQueryClient(link, Identity(server_id="A", server_name="n1", xkey=""))
        handler = Summary(servers, ProblemWatcher(servers, History())).serve
        return (await asyncio.gather(*(handler(Request({"type": "http"})) for _ in range(requests))))[-1].body

    return json.loads(asyncio.run(serve()))


def test_server_row_has_client_traffic_and_summed_routes() -> None:
    healthy, unresponsive = summarize(build_link(A={"HEALTHZ": {"status": "ok"}}, B=None))["servers"]
    assert healthy == {
        "id": "A",
        "name": "n1",
        "health": "ok",
        "started_ms": 1795514400000,
        "cpu": 3.5,
        "cores": 2,
        "memory": 1,
        "connections": 4,
        "subscriptions": 5,
        "slow_consumers": 0,
        "in_msgs": 6,
        "in_bytes": 60,
        "out_msgs": 7,
        "out_bytes": 70,
        "routes": [{"name": "n2", "out_msgs": 3}],
    }
    assert unresponsive == {"id": "B", "name": "n2", "error": "no response within 3 s"}


def test_health_says_what_is_wrong() -> None:
    link = build_link(A={"HEALTHZ": {"status": "error", "error": "no leader"}}, B={"HEALTHZ": {"status": "odd"}}, C={})
    assert [row["health"] for row in summarize(link)["servers"]] == ["no leader", "odd", "no response within 3 s"]


def test_servers_may_share_a_name_but_a_restarted_one_has_one_row() -> None:
    link = build_link(names=("n1", "n2", "n2", "n2"), A={}, B=None, C={}, D={})
    assert [row["id"] for row in summarize(link)["servers"]] == ["A", "C", "D"]


def test_simultaneous_requests_share_one_poll() -> None:
    summarize(link := build_link(A={}), requests=5)
    assert link.asked.count("JSZ") == 1


def test_accounts_are_summed_over_servers() -> None:
    row = {
        "acc": "A",
        "conns": 1,
        "leafnodes": 7,
        "num_subscriptions": 2,
        "slow_consumers": 8,
        "sent": {"msgs": 3, "bytes": 4},
        "received": {"msgs": 5, "bytes": 6},
    }
    replies = {"STATZ": {"account_statz": [row]}}
    assert summarize(build_link(A=replies, B=replies, C=None))["accounts"] == [
        {"id": "A", "connections": 2, "leafnodes": 14, "subscriptions": 4, "slow_consumers": 16}
        | {"in_msgs": 10, "in_bytes": 12, "out_msgs": 6, "out_bytes": 8}
    ]


def test_slow_consumers_are_listed_newest_first() -> None:
    rows = [
        {"name": "a", "reason": "Slow Consumer (Pending Bytes)", "stop": "2026-11-24T10:00:00Z", "account": "APP"},
        {"name": "b", "reason": "Client Closed", "stop": "2026-11-24T10:00:01Z"},
        {"name": "c", "reason": "Slow Consumer (Write Deadline)", "stop": "2026-11-24T10:00:02Z"},
    ]
    link = build_link(A={"STATSZ": STATISTICS | {"slow_consumers": 2}, "CONNZ": {"connections": rows}})
    assert [(row["name"], row["account"]) for row in summarize(link)["slow"]] == [("c", ""), ("a", "APP")]


def make_stream(name: str = "S", *, messages: int = 0, pending: tuple[int, ...] = ()) -> dict[str, Any]:
    """Build a stream led by `n2`, with one consumer for each count in `pending`."""
    state = {"messages": messages, "bytes": 1, "last_seq": messages, "consumer_count": len(pending)}
    idle = {"num_ack_pending": 0, "num_redelivered": 0, "delivered": {"consumer_seq": 1}}
    consumers = [{"name": f"c{index}", "num_pending": count, **idle} for index, count in enumerate(pending)]
    return {"name": name, "cluster": {"leader": "n2"}, "state": state, "consumer_detail": consumers}


def hosting(*streams: dict[str, Any]) -> dict[str, Any]:
    return {"JSZ": {"account_details": [{"id": "KEY", "name": "A", "stream_detail": streams}]}}


def test_stream_row_comes_from_leader() -> None:
    first, leader, last = (hosting(make_stream(messages=count)) for count in (5, 6, 4))
    (stats,) = summarize(build_link(A=first, B=leader, C=last))["streams"]
    assert (stats["id"], stats["leader"], stats["messages"]) == ("A S", "n2", 6)


def test_consumers_are_sorted_by_backlog() -> None:
    link = build_link(A=hosting(make_stream(pending=(9, 9, 9))), B=hosting(make_stream(pending=(1, 7, 3))))
    assert [(row["name"], row["pending"]) for row in summarize(link)["consumers"]] == [("c1", 7), ("c2", 3), ("c0", 1)]


def test_long_lists_are_cut_but_keep_what_is_wrong() -> None:
    connected = {"mirror": {"name": "O", "active": 0}}
    streams = [make_stream(f"S{number:03}", pending=(number,)) | connected for number in range(201)]
    silent = make_stream("T") | {"sources": [{"name": "O", "lag": 3, "external": {"api": "$JS.hub.API"}}]}
    summary = summarize(build_link(A=hosting(silent, *streams)))
    assert [len(summary[name]) for name in ("streams", "sources", "consumers")] == [200, 200, 50]
    assert (summary["streams"][-1]["name"], summary["consumers"][0]["stream"]) == ("S199", "S200")
    problem = "no heartbeat from the origin"
    assert summary["sources"][0] == {
        "account": "A",
        "stream": "T",
        "origin": "O $JS.hub.API",
        "lag": 3,
        "problem": problem,
    }
