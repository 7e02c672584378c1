"""The /metrics endpoint of a running node."""

from __future__ import annotations

import re
from typing import Any

import httpx
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server

SYSTEM = "accounts { SYS { users: [ { user: sys, password: sys } ] } }\nsystem_account: SYS\n"
USERS = "authorization { user: u, password: p }\n"


async def scrape(server: Server, path: str = "/metrics") -> dict[str, dict[str, Any]]:
    """Return sample values keyed by metric name, then by label values."""
    url = f"http://127.0.0.1:{server.monitor_port}{path}"
    async with httpx.AsyncClient(headers={"Accept": "application/openmetrics-text;version=1.0.0"}) as client:
        text = (await client.get(url)).text
    metrics: dict[str, dict[str, Any]] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            metrics.setdefault(sample.name, {})[" ".join(sample.labels.values())] = sample.value
    return metrics


async def test_client_engine_and_process_metrics() -> None:
    async with running_server(ServerKind.NATSFLEET, config=USERS, monitoring=True) as server:
        async with connected_client(server, user="u", **{"pass": "p"}) as client:
            await client.subscribe("here")
            await client.send(b"PUB here 5\r\n12345\r\n")
            await client.expect_message()
            metrics = await scrape(server)
        assert (metrics["natsfleet_connections"][""], metrics["natsfleet_engine_punts_total"][""]) == (1, 1)
        assert metrics["natsfleet_received_bytes_total"] == {"client": 5, "server": 0}
        assert metrics["natsfleet_account_sent_messages_total"]["$G $G"] == 1
        memory = metrics["natsfleet_process_resident_memory_bytes"]
        assert set(memory) == {"supervisor", "router", "monitor"}
        assert all(5_000_000 < size < 500_000_000 for size in memory.values())


async def test_slow_consumer_is_visible_before_disconnect() -> None:
    config = 'max_pending: 8MB, write_deadline: "1m"'
    async with (
        running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server,
        connected_client(server) as slow,
        connected_client(server) as publisher,
    ):
        await slow.subscribe("much")
        await slow.ping_pong()
        body = b"x" * 1_000_000

        async def is_buffered() -> bool:
            await publisher.publish("much", body)
            return (await scrape(server))["natsfleet_engine_held_output_bytes"][""] > 0

        await eventually(is_buffered, what="buffered output")
        assert (await scrape(server))["natsfleet_engine_flush_stalls_total"][""] >= 1

        async def is_disconnected() -> bool:
            await publisher.publish("much", body)
            return (await scrape(server))["natsfleet_slow_consumers_total"]["client"] == 1

        await eventually(is_disconnected, within_s=20, what="the slow consumer to be disconnected")


async def test_metrics_of_remote_server() -> None:
    config = f"server_name: n1\n{cluster_config()}{SYSTEM}"
    async with running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as one:
        joining = f"server_name: n2\n{cluster_config(routes=(one.port('cluster'),))}{SYSTEM}"
        for kind in ServerKind:
            async with running_server(kind, config=joining) as other, connected_client(other):

                async def is_known() -> bool:
                    return (await get(one, "/metrics?server=n2")).status == 200

                await eventually(is_known, within_s=20, what="the other server to be known")
                metrics = await scrape(one, "/metrics?server=n2")
                assert (metrics["natsfleet_connections"][""], metrics["natsfleet_route_servers"][""]) == (1, 1)
                assert ("natsfleet_process_cpu_seconds_total" in metrics) == (kind is ServerKind.NATSFLEET)


async def test_invalid_queries_are_rejected() -> None:
    async with running_server(ServerKind.NATSFLEET, monitoring=True) as server:
        for query, status in (("names=mine", 400), ("names=exporter&prefix=a-b", 400), ("server=*", 400)):
            assert (await get(server, f"/metrics?{query}")).status == status
        assert (await get(server, "/metrics?server=nobody")).status == 404
        assert "nats_varz_connections{" in (await get(server, "/metrics?names=exporter&prefix=nats")).text


async def test_stream_in_trouble_has_series_beyond_the_limit(fleet):
    fleet.start("n1", fleet.jetstream("n1"), monitoring=True)
    async with jetstream_client(fleet["n1"]) as js:
        for number in range(1, 300):
            await js.create_stream(f"S{number}", storage="memory")
        await js.publish("S299.a")
        await js.create_stream("S300", sources=[{"name": "EVENTS", "external": {"api": "$JS.site300.API"}}])
    page = (await get(fleet["n1"], "/metrics")).text
    assert re.findall(r'^natsfleet_stream_source_up\{.*stream="(\w+)"\} 0', page, re.MULTILINE) == ["S300"]
    assert 'natsfleet_metrics_left_out{kind="stream"} 43.0' in page and "natsfleet_left_out_stream_messages 1.0" in page
    fleet.reload("n1", "server_name: n1\n" + fleet.jetstream("n1") + "fleet { metrics_objects_max: 300 }")

    async def has_all_streams():
        return (await get(fleet["n1"], "/metrics")).text.count("natsfleet_stream_messages{") == 300

    await eventually(has_all_streams)
