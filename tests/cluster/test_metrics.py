"""The page /metrics of a node that runs."""

from __future__ import annotations

from typing import Any

import httpx
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from tests.kit.clusters import client_of, cluster_config
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server

SYSTEM = "accounts { SYS { users: [ { user: sys, password: sys } ] } }\nsystem_account: SYS\n"
USERS = "authorization { user: u, password: p }\n"


async def told(server: Server, path: str = "/metrics") -> dict[str, dict[str, Any]]:
    """The values by name, each by its labels' values."""
    url = f"http://127.0.0.1:{server.monitor_port}{path}"
    async with httpx.AsyncClient(headers={"Accept": "application/openmetrics-text;version=1.0.0"}) as client:
        text = (await client.get(url)).text
    found: dict[str, dict[str, Any]] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            found.setdefault(sample.name, {})[" ".join(sample.labels.values())] = sample.value
    return found


async def test_a_node_tells_of_its_clients_its_engine_and_its_processes() -> None:
    async with running_server(ServerKind.OURS, config=USERS, monitoring=True) as server:
        async with client_of(server, user="u", **{"pass": "p"}) as client:
            await client.subscribe("here")
            await client.send(b"PUB here 5\r\n12345\r\n")
            await client.expect_message()
            found = await told(server)
        assert (found["natsfleet_connections"][""], found["natsfleet_engine_punts_total"][""]) == (1, 1)
        assert found["natsfleet_received_bytes_total"] == {"client": 5, "server": 0}
        assert found["natsfleet_account_sent_messages_total"]["$G"] == 1
        memory = found["natsfleet_process_resident_memory_bytes"]
        assert set(memory) == {"supervisor", "router", "monitor"}
        assert all(5_000_000 < taken < 500_000_000 for taken in memory.values())


async def test_slow_receivers_show_in_the_metrics_before_they_are_cut() -> None:
    config = 'max_pending: 8MB, write_deadline: "1m"'
    async with (
        running_server(ServerKind.OURS, config=config, monitoring=True) as server,
        client_of(server) as slow,
        client_of(server) as publisher,
    ):
        await slow.subscribe("much")
        await slow.ping_pong()
        body = b"x" * 1_000_000

        async def is_held() -> bool:
            await publisher.publish("much", body)
            return (await told(server))["natsfleet_engine_held_output_bytes"][""] > 0

        await eventually(is_held, what="output that waits")
        assert (await told(server))["natsfleet_engine_flush_stalls_total"][""] >= 1

        async def is_cut() -> bool:
            await publisher.publish("much", body)
            return (await told(server))["natsfleet_slow_consumers_total"]["client"] == 1

        await eventually(is_cut, within_s=20, what="the end of the slow one")


async def test_one_node_tells_of_another_server() -> None:
    config = f"server_name: n1\n{cluster_config()}{SYSTEM}"
    async with running_server(ServerKind.OURS, config=config, monitoring=True) as one:
        joining = f"server_name: n2\n{cluster_config(routes=(one.port('cluster'),))}{SYSTEM}"
        for kind in ServerKind:
            async with running_server(kind, config=joining) as other, client_of(other):

                async def is_known() -> bool:
                    return (await get(one, "/metrics?server=n2")).status == 200

                await eventually(is_known, within_s=20, what="the other server to be known")
                found = await told(one, "/metrics?server=n2")
                assert (found["natsfleet_connections"][""], found["natsfleet_route_servers"][""]) == (1, 1)
                assert ("natsfleet_process_cpu_seconds_total" in found) == (kind is ServerKind.OURS)


async def test_questions_that_make_no_sense_are_refused() -> None:
    async with running_server(ServerKind.OURS, monitoring=True) as server:
        for query, status in (("names=mine", 400), ("names=exporter&prefix=a-b", 400), ("server=*", 400)):
            assert (await get(server, f"/metrics?{query}")).status == status
        assert (await get(server, "/metrics?server=nobody")).status == 404
        assert "nats_varz_connections{" in (await get(server, "/metrics?names=exporter&prefix=nats")).text
