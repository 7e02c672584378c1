"""Test `/metrics` with Prometheus, promtool and prometheus-nats-exporter."""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import JetStreamClient
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tools import Tool
from tests.kit.topologies import single

COLLECTORS = ("varz", "connz", "healthz", "gatewayz", "leafz", "accstatz", "accountz", "routez", "subz")
VOLATILE = re.compile(
    r"_(cpu|mem|rtt|idle_seconds|uptime_seconds|last_activity_seconds|cache_hit_rate|avg_fanout"
    r"|last_delivery_seconds|last_ack_seconds|active_duration_ns)$"
)
"""Metrics that can go up or down between two scrapes."""

SYSTEM = """
accounts { SYS { users: [ { user: sys, password: sys } ] } }
system_account: SYS
"""

Values = dict[tuple[str, frozenset[tuple[str, str]]], float]


@asynccontextmanager
async def hub(kind: ServerKind) -> AsyncIterator[Server]:
    """Run a server with a client, a leafnode, and an inbound and an outbound gateway connection."""
    async with AsyncExitStack() as stack:

        async def start(config: str) -> Server:
            return await stack.enter_async_context(running_server(kind, config=config + SYSTEM, monitoring=True))

        server = await start(
            f'server_name: hub\nleafnodes {{ listen: "127.0.0.1:-1" }}\n{gateway_config(name="GA", remotes={})}'
        )
        remote = f'"nats://127.0.0.1:{leaf_port(server)}"'
        await start(f"server_name: leaf\nleafnodes {{ remotes: [ {{ urls: [{remote}] }} ] }}")
        await start(f"server_name: other\n{gateway_config(name='GB', remotes={'GA': await gateway_port(server)})}")
        await stack.enter_async_context(connected_client(server, name="client"))
        await eventually(lambda: is_connected(server), within_s=20, what="a leaf node and two gateway connections")
        yield server


async def is_connected(server: Server) -> bool:
    gateways = (await get(server, "/gatewayz")).json()
    joined = gateways["outbound_gateways"].get("GB", {}).get("connection"), gateways["inbound_gateways"].get("GB")
    return all(joined) and bool((await get(server, "/leafz")).json()["leafnodes"])


async def fetch(url: str) -> str:
    """Fetch a URL, or return an empty string if the connection fails."""
    async with httpx.AsyncClient() as client:
        try:
            return (await client.get(url)).text
        except httpx.ConnectError:
            return ""


def parse_metrics(text: str) -> Values:
    """Parse the NATS samples by name and labels. TYPE lines are dropped, because the parser would rename counters."""
    plain = "\n".join(line for line in text.splitlines() if not line.startswith("#"))
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(plain + "\n")
        for sample in family.samples
        if sample.name.startswith(("gnatsd_", "jetstream_"))
    }


@asynccontextmanager
async def exporter(server: Server, home: Path) -> AsyncIterator[Callable[[], Awaitable[Values]]]:
    """Run the exporter against a server with all collectors enabled."""
    tool = Tool("prometheus-nats-exporter", home=home)
    flags = ["-jsz=all", *(f"-{name}" for name in COLLECTORS)]
    # The exporter cannot pick a free port, so each test process uses its own loopback address.
    address = IPv4Address("127.64.0.0") + os.getpid() % 2**22
    flags += ["-a", str(address), "-use_internal_server_id", f"http://127.0.0.1:{server.monitor_port}"]
    async with tool.running(*flags):

        async def scrape() -> Values:
            return parse_metrics(await fetch(f"http://{address}:7777/metrics"))

        await eventually(scrape, what="the first exporter scrape")
        yield scrape


async def test_exporter_metric_names_match_nats_server(tmp_path: Path) -> None:
    results: dict[ServerKind, set[str]] = {}
    for kind in ServerKind:
        async with hub(kind) as server, exporter(server, tmp_path) as scrape:
            values = await scrape()
        results[kind] = {name for name, _ in values}
        server_values = {name: value for (name, labels), value in values.items() if len(labels) == 1}
        # includes the leafnode
        assert (server_values["gnatsd_varz_connections"], server_values["gnatsd_connz_num_connections"]) == (1, 2)
        assert (server_values["gnatsd_varz_leafnodes"], server_values["gnatsd_healthz_status"]) == (1, 0)
    assert results[ServerKind.NATSFLEET] == results[ServerKind.NATS_SERVER]


@asynccontextmanager
async def jetstream_server(kind: ServerKind) -> AsyncIterator[Server]:
    """Run a server with a stream, a partly consumed consumer and a mirror."""
    async with single(kind) as servers, connected_client(servers["n1"], headers=True, no_responders=True) as client:
        js = await JetStreamClient(client).open()
        await js.create_stream("COPY", subjects=[], mirror={"name": "ORDERS"})

        async def is_mirrored() -> bool:
            return bool((await js.state("COPY"))["messages"] == 5)

        await eventually(is_mirrored, what="the mirror to catch up")
        yield servers["n1"]


async def test_exporter_jetstream_metrics_match_nats_server(tmp_path: Path) -> None:
    results = []
    for kind in ServerKind:
        async with jetstream_server(kind) as server, exporter(server, tmp_path) as scrape:
            values = await scrape()
        results.append(
            {
                (name, labels - {label for label in labels if label[0] == "server_id"}): value
                for (name, labels), value in values.items()
                if name.startswith("jetstream_") and not VOLATILE.search(name)
            }
        )
    assert results[0] == results[1]
    assert {name: value for (name, _), value in results[0].items()}["jetstream_consumer_num_pending"] == 3


@pytest.mark.parametrize("topology", [hub, jetstream_server])
async def test_metrics_endpoint_matches_exporter(
    tmp_path: Path, topology: Callable[[ServerKind], AbstractAsyncContextManager[Server]]
) -> None:
    async with topology(ServerKind.NATSFLEET) as server, exporter(server, tmp_path) as scrape:
        before = parse_metrics((await get(server, "/metrics?names=exporter")).text)
        expected = await scrape()  # its requests increase some counters
        after = parse_metrics((await get(server, "/metrics?names=exporter")).text)
    assert set(expected) == set(after)
    mismatches = {
        key: (before.get(key), value, after[key])
        for key, value in expected.items()
        if not VOLATILE.search(key[0]) and not before.get(key, 0) <= value <= after[key]
    }
    assert mismatches == {}


async def test_prometheus_scrapes_a_cluster(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        servers: list[Server] = []
        for name in ("n1", "n2"):
            routes = tuple(server.port("cluster") for server in servers)
            config = f"server_name: {name}\n{cluster_config(routes=routes)}"
            servers.append(
                await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=config, monitoring=True))
            )
        await stack.enter_async_context(connected_client(servers[1]))
        call_api = await stack.enter_async_context(prometheus(servers, tmp_path))

        async def value(query: str) -> dict[str, float]:
            rows = (await call_api("query", query=query))["result"]
            return {row["metric"].get("server_name", ""): float(row["value"][1]) for row in rows}

        async def wait_for(query: str, expected: dict[str, float]) -> None:
            """A scrape that times out marks its series as stale until the next one."""

            async def matches() -> bool:
                return await value(query) == expected

            await eventually(matches, within_s=20, what=f"{query} to return {expected}")

        await wait_for("count(up == 1)", {"": 4})
        by_server = "natsfleet_connections * on(instance) group_left(server_name) natsfleet_server_info"
        await wait_for(by_server, {"n1": 0, "n2": 1})
        await wait_for("sum(gnatsd_varz_connections)", {"": 1})
        await wait_for('count(natsfleet_process_cpu_seconds_total{role="router"} > 0)', {"": 2})


@asynccontextmanager
async def prometheus(servers: list[Server], home: Path) -> AsyncIterator[Callable[..., Awaitable[Any]]]:
    """Run Prometheus, scraping both sets of metric names twice a second. Yield a function that calls its API."""
    targets = ", ".join(f'"127.0.0.1:{server.monitor_port}"' for server in servers)
    (home / "prometheus.yml").write_text(f"""
global: {{ scrape_interval: 500ms, scrape_timeout: 500ms }}
scrape_configs:
  - {{ job_name: natsfleet, static_configs: [ {{ targets: [{targets}] }} ] }}
  - {{ job_name: exporter, params: {{ names: [exporter] }}, static_configs: [ {{ targets: [{targets}] }} ] }}
""")
    flags = ("--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0")
    async with Tool("prometheus", home=home).running(*flags) as running:
        address = await eventually(
            lambda: re.search(r'"Listening on" address=([\d.:]+)', running.text()),
            within_s=30,
            what="Prometheus to listen",
        )

        async def call_api(endpoint: str, **parameters: str) -> Any:
            async with httpx.AsyncClient() as client:
                response = await client.get(f"http://{address[1]}/api/v1/{endpoint}", params=parameters)
            # Prometheus listens before it has opened its database, and answers in plain text until then.
            return ({} if response.status_code == 503 else response.json()).get("data", {"result": []})

        yield call_api


@pytest.mark.parametrize(
    ("topology", "expected"),
    [
        (hub, ("natsfleet_gateway_sent_messages_total", "natsfleet_leafnode_subscriptions")),
        (jetstream_server, ("natsfleet_consumer_deliveries_total", "natsfleet_stream_lag_messages")),
    ],
)
async def test_metrics_pass_promtool_check(
    tmp_path: Path, topology: Callable[[ServerKind], AbstractAsyncContextManager[Server]], expected: tuple[str, str]
) -> None:
    async with topology(ServerKind.NATSFLEET) as server:
        page = (await get(server, "/metrics")).text
    checked = await Tool("promtool", home=tmp_path).run("check", "metrics", stdin=page.encode())
    assert all(f"\n{name}{{" in page for name in expected)
    assert checked.text == ""
