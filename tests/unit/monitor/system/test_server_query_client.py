"""Tests for querying the local server, a remote server or all servers, over a fake link."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from natsfleet.monitor.system.client import NoSuchServerError, ServerQueryClient, ServerRef, ServerReply
from natsfleet.monitor.system.link import LinkLostError, LinkTimeoutError, ReplyHandler
from natsfleet.shared.process.role_plan import Identity
from tests.kit.monitoring import make_reply

IDENTITY = Identity(server_id="N1", server_name="n1", xkey="")
NAMES = {"N1": "n1", "N3": "n3", "N2": "n2"}


class FakeLink:
    """Simulates three servers. Those in `unresponsive` never reply."""

    def __init__(self, *unresponsive: str, is_lost: bool = False) -> None:
        self.unresponsive = unresponsive
        self.is_lost = is_lost
        self.requests: list[tuple[str, dict[str, Any]]] = []

    def _build_reply(self, server_id: str, subject: str) -> bytes:
        block = {"name": NAMES[server_id], "id": server_id}
        request_name = subject.rpartition(".")[2]
        match request_name:
            case "SERVERZ":
                others = [{"id": other_id, "name": name} for other_id, name in NAMES.items() if other_id != server_id]
                return json.dumps({"server": block, "data": {"servers": others}}).encode()
            case "IDZ":
                return json.dumps(block).encode()
            case "STATSZ":
                return json.dumps({"server": block, "statsz": {"mem": 1}}).encode()
            case "BAD":
                error = {"code": 400, "description": "bad"}
                return json.dumps({"server": block, "data": None, "error": error}).encode()
        return json.dumps({"server": block, "data": {"of": server_id}}).encode()

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        self.requests.append((subject, json.loads(body)))
        if self.is_lost:
            raise LinkLostError("no router")
        server_id = subject.split(".")[3]
        if server_id in self.unresponsive:
            raise LinkTimeoutError("silence")
        return self._build_reply(server_id, subject)

    async def gather(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        self.requests.append((subject, json.loads(body)))
        if self.is_lost:
            raise LinkLostError("no router")
        for server_id in ("STRANGER", *NAMES):
            if server_id == "STRANGER":
                assert not on_reply(b'{"server":{"id":"STRANGER"},"data":{}}')
            elif server_id not in self.unresponsive and on_reply(self._build_reply(server_id, subject)):
                return


def run_query(link: FakeLink, request_name: str, *, server: str = "", **options: Any) -> list[ServerReply]:
    return asyncio.run(ServerQueryClient(link, IDENTITY).query(request_name, options, server=server))


def test_query_defaults_to_local_server_and_omits_empty_options() -> None:
    link = FakeLink()
    assert run_query(link, "VARZ", limit=3, auth=False) == [make_reply(ServerRef("N1", "n1"), {"of": "N1"})]
    assert link.requests == [("$SYS.REQ.SERVER.N1.VARZ", {"limit": 3})]


@pytest.mark.parametrize("name", ["n2", "N2"])
def test_query_by_name_or_id(name: str) -> None:
    assert run_query(FakeLink(), "VARZ", server=name) == [make_reply(ServerRef("N2", "n2"), {"of": "N2"})]


def test_unknown_server_error_lists_known_servers() -> None:
    with pytest.raises(NoSuchServerError, match="Unknown server n9; known servers: n1, n2, n3"):
        run_query(FakeLink(), "VARZ", server="n9")


@pytest.mark.parametrize(("request_name", "data"), [("STATSZ", {"mem": 1}), ("IDZ", {"name": "n1", "id": "N1"})])
def test_broadcast_handles_each_reply_envelope(request_name: str, data: dict[str, Any]) -> None:
    replies = run_query(FakeLink(), request_name, server="*")
    assert [reply.server.name for reply in replies] == ["n1", "n2", "n3"]
    assert replies[0].data == data


def test_unresponsive_server_is_reported() -> None:
    replies = run_query(FakeLink("N2"), "VARZ", server="*")
    assert [(reply.server.name, reply.code) for reply in replies] == [("n1", 0), ("n2", 503), ("n3", 0)]
    assert run_query(FakeLink("N2"), "VARZ", server="n2")[0].error == "silence"


def test_error_reply_keeps_its_code() -> None:
    assert (run_query(FakeLink(), "BAD")[0].error, run_query(FakeLink(), "BAD")[0].code) == ("bad", 400)


def test_account_stats_use_filtered_broadcast() -> None:
    link = FakeLink()
    assert [reply.data for reply in run_query(link, "ACCSTATZ")] == [{"of": "N1"}]
    assert link.requests == [("$SYS.REQ.ACCOUNT.PING.STATZ", {"server_name": "n1", "exact_match": True})]


def test_lost_link_reports_only_local_server() -> None:
    replies = run_query(FakeLink(is_lost=True), "VARZ", server="*")
    assert [(reply.server.name, reply.error) for reply in replies] == [("n1", "no router")]


@pytest.mark.parametrize("answered", [0, 1], ids=["slow", "dropped"])
@pytest.mark.parametrize("name", ["HEALTHZ", "JSZ", "RAFTZ", "GROUPZ", "STREAMZ"])
def test_jetstream_request_is_repeated_and_either_answer_counts(
    monkeypatch: pytest.MonkeyPatch, name: str, answered: int
) -> None:
    class UnreliableLink(FakeLink):
        def __init__(self) -> None:
            super().__init__()
            self.count, self.is_repeated = 0, asyncio.Event()

        async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
            number, self.count = self.count, self.count + 1
            if number == 1:
                self.is_repeated.set()
            await (self.is_repeated if number == answered else asyncio.Event()).wait()
            return await super().request(subject, body, timeout_s=timeout_s)

    monkeypatch.setattr("natsfleet.monitor.system.client.HEALTH_REPEAT_S", 0.01)
    monkeypatch.setattr("natsfleet.monitor.system.client.PAGE_REPEAT_S", 0.01)
    [reply] = asyncio.run(asyncio.wait_for(ServerQueryClient(UnreliableLink(), IDENTITY).query(name), 10))
    assert reply.data == {"of": "N1"}
