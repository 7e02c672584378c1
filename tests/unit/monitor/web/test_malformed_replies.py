"""Every monitoring page survives a reply in which any one field is missing or has an unexpected value."""

from __future__ import annotations

import asyncio
import copy
import json
from collections.abc import Iterator
from functools import cache, partial
from random import Random
from typing import Any

import httpx
import msgspec
import pytest

from natsfleet.monitor.cluster.endpoints import safe_to_stop, why_quorum, why_stall
from natsfleet.monitor.explain import why_delivery
from natsfleet.monitor.metrics.endpoint import MetricsEndpoint
from natsfleet.monitor.on_demand import OnDemand
from natsfleet.monitor.system.client import ServerQueryClient, ServerRef
from natsfleet.monitor.system.history import History
from natsfleet.monitor.system.link import ReplyHandler
from natsfleet.monitor.web.pprof import PprofSite
from natsfleet.monitor.web.site import Site
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import Identity, RolePlan
from natsfleet.shared.system import reports
from natsfleet.shared.telemetry.log import Logger
from tests.kit.recorded_pages import load_recorded_page

PAGES = (
    *("/metrics", "/metrics?names=exporter", "/ui/data", "/safe-to-stop", "/why/quorum", "/why/delivery"),
    *("/why/stall?account=A&stream=S", "/varz?server=*", "/raftz", "/healthz", "/healthz?server=*", "/stacksz"),
    *("/problems", "/ui/page", "/ui/page?page=server&server=n1", "/ui/page?page=connections", "/ui/page?page=gateways"),
    *("/debug/pprof/cmdline", "/debug/pprof/heap"),
)
REMOVED = object()
ODD_VALUES = (REMOVED, None, "", "a b\r\n", True, -1, 10**400, 1e308, [], [None], {}, {"": {}})
SAMPLES_PER_REPLY = 20

Path = tuple[str | int, ...]


@cache
def valid_data() -> dict[str, Any]:
    process = reports.Process("router", 1.0, 1, 1, 1.0)
    replica = reports.Replica(leader="n1", voters=["n1", "n2"], followers=[reports.Follower("n2", True)])
    group = reports.Group(account="A", stream="S", configured_replicas=2, peers=["n1", "n2"], replica=replica)
    nodez = reports.RouterReport(
        version="1",
        has_jetstream=True,
        processes=[process],
        expiries=[reports.Expiry("jwt", "A", 1.0)],
        unreachable_routes=["h:1"],
        leaf_remotes=0,
        leaf_remotes_connected=0,
    )
    groupz = reports.JetStreamReport(
        name="n1",
        reachable={"n1": "N1", "n2": "N2"},
        groups=[msgspec.structs.replace(group, account="", stream=""), group],
        disk=reports.Disk(fsync=reports.Histogram([0.1], [1], 1, 0.1)),
        process=process,
        consumers=[reports.ConsumerStatus("C", 1, 1, 0, 0)],
    )
    recorded = {
        "VARZ": "varz-tls-ws-mqtt",
        "SUBSZ": "subsz-single",
        "CONNZ": "connz-single",
        "ROUTEZ": "routez-cluster",
        "LEAFZ": "leafz-cluster-hub",
        "GATEWAYZ": "gatewayz-gw",
        "STATZ": "accstatz-single",
        "JSZ": "jsz-cluster-consumers-config-raft",
        "HEALTHZ": "healthz-503-no-meta-leader",
        "RAFTZ": "raftz-cluster",
    }
    counters = ("punts", "flush_stalls", "stalled", "dropped_events", "waiting_events", "stuck_bytes")
    data = {name: load_recorded_page(page) for name, page in recorded.items()}
    data["HEALTHZ"] |= {"status_code": 200}
    data["STATSZ"] = load_recorded_page("sys-statsz-cluster")["statsz"] | {"slow_consumers": 1}
    data["ACCOUNTZ"] = load_recorded_page("accountz-operator-jwt") | {"accounts": ["A"]}
    data["EXPVARZ"] = {"cmdline": ["natsfleet"], "engine": dict.fromkeys(counters, 0)}
    data["SERVERZ"] = {"servers": [{"id": "N2", "name": "n2"}]}
    data["PROFILEZ"] = {"profile": "YQ==", "error": ""}
    data["WHYDELIVERY"] = {"cases": [{"subject": "a", "receivers": [{"account": "A", "server_id": "N2"}]}]}
    return data | {"NODEZ": msgspec.to_builtins(nodez), "GROUPZ": msgspec.to_builtins(groupz)}


def valid_reply(request_name: str, server_id: str = "N1") -> dict[str, Any]:
    return {"server": {"id": server_id}, "data": valid_data()[request_name], "error": None}


class FakeLink:
    """Two servers, of which the first sends `replies` in place of its valid ones."""

    def __init__(self, replies: dict[str, bytes]) -> None:
        self._replies = replies
        self.asked: set[str] = set()

    def _reply(self, subject: str, server_id: str) -> bytes:
        assert not set(subject) & set(" \r\n"), "the subject would break the link's framing"
        self.asked.add(name := subject.rpartition(".")[2])
        if server_id == "N1" and name in self._replies:
            return self._replies[name]
        return json.dumps(valid_reply(name, server_id)).encode()

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        return self._reply(subject, subject.split(".")[3])

    async def gather(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        _ = on_reply(self._reply(subject, "N1")) or on_reply(self._reply(subject, "N2"))


def get(page: str, link: FakeLink) -> httpx.Response:
    """Request a page. An exception in its handler reaches the caller."""
    servers = ServerQueryClient(link, identity := Identity(server_id="N1", server_name="n1", xkey=""))
    site = Site(servers, configured_base_path="")
    site.add_route("/metrics", MetricsEndpoint(servers, requests={}, processes=tuple).serve)
    plan = RolePlan(role="monitor", options=Options(), identity=identity, sockets={}, node_pid=1, started_ns=0)
    OnDemand(plan, servers, History(), Logger(print)).add_routes(site)
    site.add_route("/why/delivery", partial(why_delivery, servers))
    site.add_route("/why/quorum", partial(why_quorum, servers))
    site.add_route("/why/stall", partial(why_stall, servers))
    site.add_route("/safe-to-stop", partial(safe_to_stop, servers))
    app = (PprofSite(link, server_id=lambda: "N1") if page.startswith("/debug/") else site).build_app()

    async def request() -> httpx.Response:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://monitor") as client:
            return await client.get(page)

    return asyncio.run(request())


def list_paths(value: object, path: Path = ()) -> Iterator[Path]:
    members = value.items() if isinstance(value, dict) else enumerate(value[:2]) if isinstance(value, list) else ()
    for name, member in members:
        yield (*path, name)
        yield from list_paths(member, (*path, name))


def damage(reply: dict[str, Any], path: Path, value: object) -> bytes:
    parent = damaged = copy.deepcopy(reply)
    for name in path[:-1]:
        parent = parent[name]
    if value is REMOVED:
        del parent[path[-1]]
    else:
        parent[path[-1]] = value
    return json.dumps(damaged).encode()


def requests_of(page: str) -> list[str]:
    link = FakeLink({})
    response = get(page, link)
    assert "malformed" not in response.text and (response.status_code == 200 or page == "/safe-to-stop"), response.text
    return sorted(link.asked)


@pytest.mark.parametrize("page", PAGES)
def test_damaged_field(page: str) -> None:
    random = Random(page)
    for name in requests_of(page):
        reply = valid_reply(name)
        paths = list(list_paths(reply))
        for path in random.choices(paths, k=SAMPLES_PER_REPLY):
            get(page, FakeLink({name: damage(reply, path, random.choice(ODD_VALUES))}))


@pytest.mark.parametrize("page", PAGES)
@pytest.mark.parametrize("payload", [b"", b"[]", b'{"server":1}', b'{"server":{"id":"N1"},"error":{"code":1}}'])
def test_damaged_envelope(page: str, payload: bytes) -> None:
    for name in requests_of(page):
        get(page, FakeLink({name: payload}))


def test_malformed_reply_is_a_bad_gateway() -> None:
    response = get("/stacksz", FakeLink({"PROFILEZ": damage(valid_reply("PROFILEZ"), ("data", "profile"), 1)}))
    assert (response.status_code, response.text) == (502, "malformed reply: a field is missing or has an invalid value")


@pytest.mark.parametrize("value", [REMOVED, "soon", 10**400], ids=["missing", "no time", "huge"])
@pytest.mark.parametrize("page", ["/metrics", "/metrics?names=exporter"])
def test_malformed_reply_fails_the_scrape(page: str, value: object) -> None:
    response = get(page, FakeLink({"VARZ": damage(valid_reply("VARZ"), ("data", "start"), value)}))
    assert response.status_code == 503 and "malformed reply" in response.text


def test_error_code_that_is_no_http_status_is_replaced() -> None:
    reply = damage(valid_reply("RAFTZ"), ("error",), {"code": 7, "description": "odd"})
    response = get("/raftz", FakeLink({"RAFTZ": reply}))
    assert (response.status_code, response.text) == (502, "odd")


def test_dashboard_shows_the_other_servers_beside_a_malformed_reply() -> None:
    response = get("/ui/data", FakeLink({"STATSZ": damage(valid_reply("STATSZ"), ("data", "start"), "soon")}))
    first, second = response.json()["servers"][:2]
    assert first["error"].startswith("malformed reply") and second["connections"] >= 0


def test_server_id_cannot_inject_protocol_lines() -> None:
    link = FakeLink({})
    servers = ServerQueryClient(link, Identity(server_id="N1", server_name="n1", xkey=""))
    reply = asyncio.run(servers.query_one("VARZ", {}, ServerRef("X 0\r\n\r\nPUB a", "x")))
    assert reply.code == 502 and not link.asked
