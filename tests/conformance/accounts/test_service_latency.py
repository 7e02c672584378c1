"""Latency tracking for service exports."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit import monitoring
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server

ACCOUNTS = """
accounts {{
  EXP {{ users: [ {{ user: e, password: p }} ], exports: [ {{ service: "s.*", latency: {latency}{more} }} ] }}
  IMP {{
    users: [ {{ user: i, password: p }} ]
    imports: [ {{ service: {{ account: EXP, subject: "s.*" }}, to: "q.*"{share} }} ]
  }}
  SYS {{ users: [ {{ user: s, password: p }} ] }}
}}
system_account: SYS
"""
TRACED = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"


def config(latency: str = '"lat.out"', *, extra: str = "", share: str = "") -> str:
    return ACCOUNTS.format(latency=latency, more=extra, share=share)


async def connect_as(login: Dial, server: Server, user: str, **options: Any) -> RawClient:
    client: RawClient = await login(server, user=user, headers=True, **{"pass": "p"} | options)
    return client


class ServiceClients:
    """The requester, responder and latency subscriber of one service."""

    def __init__(self, requester: RawClient, responder: RawClient, watcher: RawClient, *, subject: str) -> None:
        self.requester, self.responder, self.watcher, self.subject = requester, responder, watcher, subject

    async def send_request(self, *, reply: str = "inbox", header: str = "") -> None:
        subject = f"q.{self.subject} {reply}".strip()
        block = f"NATS/1.0\r\n{header}\r\n\r\n" if header else ""
        if block:
            await self.requester.send(f"HPUB {subject} {len(block)} {len(block) + 1}\r\n{block}x\r\n".encode())
        else:
            await self.requester.send(f"PUB {subject} 1\r\nx\r\n".encode())

    async def respond(self) -> dict[str, Any]:
        """Respond to the next request and return its Nats-Request-Info."""
        request = await self.responder.expect_message()
        await self.responder.publish(request.reply, b"answer")
        _, _, request_info = request.header.decode().partition("Nats-Request-Info: ")
        info: dict[str, Any] = json.loads(request_info.partition("\r\n")[0])
        return info

    async def next_metric(self) -> dict[str, Any]:
        message = await self.watcher.expect_message()
        assert message.header == b""
        metric: dict[str, Any] = json.loads(message.payload)
        assert metric["type"] == "io.nats.server.metric.v1.service_latency"
        assert len(metric["id"]) == 22
        return metric


async def connect_clients(login: Dial, server: Server, subject: str, *, serves: bool = True) -> ServiceClients:
    requester = await connect_as(login, server, "i", name="asker", lang="go", version="2", no_responders=True)
    responder = await connect_as(login, server, "e", name="responder", lang="py", version="1")
    watcher = await connect_as(login, server, "e")
    await requester.subscribe("inbox")
    if serves:
        await responder.subscribe(f"s.{subject}")
    await watcher.subscribe("lat.out")
    for client in (requester, responder, watcher):
        await client.ping_pong()
    return ServiceClients(requester, responder, watcher, subject=subject)


METRIC_FIELDS = ["type", "id", "timestamp", "status", "requestor", "responder", "start", "service", "system", "total"]


async def test_latency_metric_fields(shared_server: StartServer, login: Dial) -> None:
    clients = await connect_clients(login, shared_server(config()), "plain")
    await clients.send_request()
    request_info = await clients.respond()
    metric = await clients.next_metric()
    assert list(metric) == METRIC_FIELDS
    assert (metric["status"], metric["requestor"]) == (200, request_info)
    assert set(request_info) == {"acc", "rtt"}
    responder = metric["responder"]
    assert list(responder) == [
        "start",
        "host",
        "id",
        "acc",
        "user",
        "name",
        "lang",
        "ver",
        "rtt",
        "server",
        "kind",
        "client_type",
    ]
    assert (responder["id"], responder["acc"], responder["name"]) == (
        clients.responder.info["client_id"],
        "EXP",
        "responder",
    )
    assert metric["service"] >= 0 and metric["system"] >= 0
    parts = request_info["rtt"] + responder["rtt"] + metric["service"] + metric["system"]
    # The service time is clamped to zero if the RTT exceeds the response time.
    assert metric["total"] == parts if metric["service"] else metric["total"] <= parts
    assert metric["start"] < metric["timestamp"]


async def test_shared_import_includes_requestor(shared_server: StartServer, login: Dial) -> None:
    clients = await connect_clients(login, shared_server(config(share=", share: true")), "shared")
    await clients.send_request()
    request_info = await clients.respond()
    requestor = (await clients.next_metric())["requestor"]
    assert requestor == request_info
    assert (requestor["id"], requestor["name"]) == (clients.requester.info["client_id"], "asker")


@pytest.mark.parametrize(("status", "description"), [(400, "Bad Request"), (503, "Service Unavailable")])
async def test_undeliverable_request_reports_status(
    shared_server: StartServer, login: Dial, status: int, description: str
) -> None:
    clients = await connect_clients(login, shared_server(config()), f"never{status}", serves=status == 400)
    await clients.send_request(reply="" if status == 400 else "inbox")
    metric = await clients.next_metric()
    assert list(metric) == [
        "type",
        "id",
        "timestamp",
        "status",
        "description",
        "requestor",
        "start",
        "service",
        "system",
        "total",
    ]
    assert (metric["status"], metric["description"], metric["requestor"]["acc"]) == (status, description, "IMP")
    assert (metric["service"], metric["system"], metric["total"]) == (0, 0, 0)


async def test_service_timeout_is_reported_once(shared_server: StartServer, login: Dial) -> None:
    clients = await connect_clients(login, shared_server(config(extra=', threshold: "200ms"')), "late")
    await clients.send_request()
    metric = await clients.next_metric()
    assert (metric["status"], metric["description"]) == (504, "Service Timeout")
    await clients.respond()
    await clients.send_request()
    assert (await clients.next_metric())["status"] == 504


async def test_requester_disconnect_reports_408(shared_server: StartServer, login: Dial) -> None:
    clients = await connect_clients(login, shared_server(config()), "left")
    await clients.send_request()
    await clients.responder.expect_message()
    await clients.requester.aclose()
    metric = await clients.next_metric()
    assert (metric["status"], metric["description"]) == (408, "Request Timeout")


async def test_only_first_response_is_measured(shared_server: StartServer, login: Dial) -> None:
    clients = await connect_clients(login, shared_server(config()), "once")
    await clients.send_request()
    request = await clients.responder.expect_message()
    for _ in range(2):
        await clients.responder.publish(request.reply, b"answer")
    assert (await clients.next_metric())["status"] == 200
    await clients.responder.ping_pong()
    await clients.watcher.ping_pong()


@pytest.mark.parametrize("sampling", ["headers", "1", '"1%"'])
@pytest.mark.parametrize(
    ("header", "expected"),
    [
        (f"traceparent: {TRACED}\r\nTraceState: a=b", {"Traceparent": [TRACED], "Tracestate": ["a=b"]}),
        ("X-B3-Sampled: 1\r\nX-B3-TraceId: t", {"X-B3-Sampled": ["1"], "X-B3-Traceid": ["t"]}),
        ("Uber-Trace-Id: 1:2:3:1\r\nUberctx-Who: me", {"Uber-Trace-Id": ["1:2:3:1"], "Uberctx-Who": ["me"]}),
        ("b3: a-b-1", {"B3": ["a-b-1"]}),
    ],
)
async def test_tracing_headers_trigger_sampling(
    shared_server: StartServer, login: Dial, sampling: str, header: str, expected: dict[str, list[str]]
) -> None:
    server = shared_server(config(f"{{ subject: lat.out, sampling: {sampling} }}"))
    clients = await connect_clients(login, server, "traced")
    for _ in range(8):  # 1% of requests are sampled without reading their headers.
        await clients.send_request(header=header)
        await clients.respond()
        metric = await clients.next_metric()
        assert metric["status"] == 200
        if "header" in metric:
            break
    assert metric["header"] == expected
    assert list(metric).index("header") == list(metric).index("start") - 1


async def test_unsampled_requests_are_not_measured(shared_server: StartServer, login: Dial) -> None:
    clients = await connect_clients(
        login, shared_server(config("{ subject: lat.out, sampling: headers }")), "unsampled"
    )
    for header in (
        "",
        f"traceparent: {TRACED[:-1]}0",
        "X-B3-Sampled: 0\r\nX-B3-TraceId: t",
        "b3: 0",
        "Uber-Trace-Id: 1:2:3:0",
    ):
        await clients.send_request(header=header)
        await clients.respond()
    await clients.requester.expect_message()
    await clients.watcher.ping_pong()


async def test_accountz_reports_latency_config(shared_server: StartServer) -> None:
    server = shared_server(config("{ subject: lat.out, sampling: headers }"), monitoring=True)
    latency = {"sampling": "headers", "results": "lat.out"}
    page = (await monitoring.get(server, "/accountz?acc=EXP")).json()
    assert page["account_detail"]["exports"][0]["service_latency"] == latency
    page = (await monitoring.get(server, "/accountz?acc=IMP")).json()
    assert [entry["latency"] for entry in page["account_detail"]["imports"] if entry["account"] == "EXP"] == [latency]


@pytest.mark.parametrize("sampling", ["100", "headers"])
async def test_accountz_lists_pending_responses(shared_server: StartServer, login: Dial, sampling: str) -> None:
    latency = {"sampling": int(sampling) if sampling.isdigit() else sampling, "results": "lat.out"}
    server = shared_server(config(f"{{ subject: lat.out, sampling: {sampling} }}"), monitoring=True)
    clients = await connect_clients(login, server, "waiting")
    await clients.send_request()
    request = await clients.responder.expect_message()
    detail = (await monitoring.get(server, "/accountz?acc=EXP")).json()["account_detail"]
    assert list(detail)[-1] == "responses"
    tracked = sampling == "100"
    expected = {
        "subject": "inbox",
        "account": "IMP",
        "to": request.reply,
        "local_subject": request.reply,
        "type": 2,
        "invalid": False,
        "share": False,
        "tracking": tracked,
    }
    assert detail["responses"] == {request.reply: expected | ({"latency": latency} if tracked else {})}
    assert list(detail["responses"][request.reply])[: len(expected)] == list(expected)
    await clients.responder.publish(request.reply, b"answer")
    await clients.requester.expect_message()
    detail = (await monitoring.get(server, "/accountz?acc=EXP")).json()["account_detail"]
    assert "responses" not in detail


async def test_reports_follow_a_service_import(shared_server: StartServer, login: Dial) -> None:
    server = shared_server("""accounts {
      EXP {
        users: [{ user: e, password: p }], exports: [{ service: price, latency: timing }]
        imports: [{ service: { account: OPS, subject: collected.shop }, to: timing }]
      }
      IMP { users: [{ user: i, password: p }], imports: [{ service: { account: EXP, subject: price } }] }
      OPS { users: [{ user: o, password: p }], exports: [{ service: "collected.*" }] }
      SYS {}
    }
    system_account: SYS""")
    responder, requester, collector = [await connect_as(login, server, user) for user in "eio"]
    for client, subject in ((responder, "price"), (requester, "inbox"), (collector, "collected.*")):
        await client.subscribe(subject)
    await requester.publish("price", reply="inbox")
    await responder.publish((await responder.expect_message()).reply, b"7")
    report = await collector.expect_message()
    assert (report.subject, report.json()["status"]) == ("collected.shop", 200)
