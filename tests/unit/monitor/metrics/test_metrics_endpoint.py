"""Tests for `/metrics` while the JetStream role is down."""

from __future__ import annotations

import asyncio
import json

from starlette.requests import Request

from natsfleet.monitor.metrics.endpoint import MetricsEndpoint
from natsfleet.monitor.system.client import ServerQueryClient
from natsfleet.monitor.system.link import LinkLostError, ReplyHandler
from natsfleet.monitor.web.responses import HttpResponse
from natsfleet.shared.process.role_plan import Identity
from tests.kit.recorded_pages import load_recorded_page

PAGES = {
    "VARZ": "varz-single",
    "SUBSZ": "subsz-single",
    "CONNZ": "connz-single",
    "ROUTEZ": "routez-single",
    "LEAFZ": "leafz-single",
    "GATEWAYZ": "gatewayz-single",
    "ACCOUNTZ": "accountz-single-G",
    "STATZ": "accstatz-single",
}
IDENTITY = Identity(server_id="N1", server_name="n1", xkey="")


class FakeRouterLink:
    """Responds like a router whose JetStream role is not running."""

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        request_name = subject.rpartition(".")[2]
        if request_name in ("JSZ", "HEALTHZ"):
            raise LinkLostError("no responders available for request")
        data = load_recorded_page(PAGES[request_name]) if request_name in PAGES else {}
        return json.dumps({"server": {"id": "N1", "name": "n1"}, "data": data}).encode()

    async def gather(self, subject: str, body: bytes, on_reply: ReplyHandler, *, timeout_s: float) -> None:
        on_reply(await self.request(subject, body, timeout_s=timeout_s))


class HungLink(FakeRouterLink):
    """Checks the requests to a JetStream role that does not answer."""

    async def request(self, subject: str, body: bytes, *, timeout_s: float) -> bytes:
        if subject.endswith("HEALTHZ"):
            assert timeout_s < 10, "Prometheus has given up by then"
        assert not subject.endswith(("JSZ", "GROUPZ")), "each further request would take its whole timeout"
        return await super().request(subject, body, timeout_s=timeout_s)


def scrape(query: str = "", link: type[FakeRouterLink] = FakeRouterLink) -> str:
    metrics = MetricsEndpoint(ServerQueryClient(link(), IDENTITY), requests={}, processes=tuple)
    scope = {"type": "http", "method": "GET", "path": "/metrics", "query_string": query.encode(), "headers": []}
    response: HttpResponse = asyncio.run(metrics.serve(Request(scope)))
    assert response.status == 200, response.body
    return response.body.decode()


def test_native_metrics_with_jetstream_down() -> None:
    text = scrape()
    assert "\nnatsfleet_healthy 0.0\n" in text and "\nnatsfleet_connections 1.0\n" in text
    assert "natsfleet_jetstream_" not in text


def test_scrape_waits_only_once_for_a_hung_jetstream_role() -> None:
    assert "\nnatsfleet_healthy 0.0\n" in scrape(link=HungLink)
    assert "gnatsd_healthz_status{" in scrape("names=exporter", HungLink)


def test_exporter_metrics_with_jetstream_down() -> None:
    text = scrape("names=exporter")
    assert 'gnatsd_healthz_status{server_id="' in text and 'gnatsd_varz_connections{server_id="' in text
    assert "jetstream_server_" not in text
