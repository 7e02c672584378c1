"""A node with several routers appears as one server to clients, peers and monitoring."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import permutations
from pathlib import Path

import pytest
import trio

from natsfleet.router.startup import CIDS_PER_ROUTER
from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.eventually import eventually, pace
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerError, ServerKind, running_server, start_server

ROUTERS = 3
MULTI_ROUTER_CONFIG = f"server_name: big\nfleet {{ routers: {ROUTERS} }}\n"
TIMEOUT_S = 15.0


@asynccontextmanager
async def connect_to_each_router(server: Server, *, routers: int = ROUTERS) -> AsyncIterator[dict[int, RawClient]]:
    """Yield one client per router, keyed by router number.

    The kernel picks the router, so this may open extra connections.
    """
    async with AsyncExitStack() as stack:
        clients: dict[int, RawClient] = {}
        with trio.fail_after(TIMEOUT_S):
            while len(clients) < routers:
                client = await stack.enter_async_context(connected_client(server))
                clients.setdefault(client.info["client_id"] // CIDS_PER_ROUTER % routers + 1, client)
        yield clients


async def test_publish_across_routers() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG) as server,
        connect_to_each_router(server) as clients,
    ):
        assert set(clients) == {1, 2, 3}
        for publisher, subscriber in permutations(clients.values(), 2):
            await wait_for_delivery(publisher, subscriber, "news")


async def test_clients_see_one_server() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG) as server,
        connect_to_each_router(server) as clients,
    ):
        await wait_for_delivery(clients[1], clients[3], "joined")
        for client in clients.values():
            assert not {"cluster", "connect_urls"} & set(client.info)
            assert client.info["port"] == server.client_port
            assert (client.info["server_name"], client.info["server_id"]) == ("big", clients[1].info["server_id"])


async def test_monitoring_covers_all_routers() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG, monitoring=True) as server,
        connect_to_each_router(server) as clients,
    ):
        for number in (2, 3):
            await wait_for_delivery(clients[1], clients[number], "joined")
        listed = {row["cid"] for row in (await get(server, "/connz")).json()["connections"]}
        assert listed >= {client.info["client_id"] for client in clients.values()}

        async def are_counted():
            return (await get(server, "/varz")).json()["connections"] == len(listed)

        await eventually(are_counted)


async def test_killed_router_drops_only_its_clients() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG) as server,
        connect_to_each_router(server) as clients,
    ):
        first, second, third = (clients[number] for number in (1, 2, 3))
        await wait_for_delivery(first, third, "before")
        os.kill(server.role_pid("nf-router-2"), signal.SIGKILL)
        await second.expect_closed()
        await wait_for_delivery(first, third, "meanwhile")
        async with connect_to_each_router(server) as again:
            await wait_for_delivery(again[2], third, "after")
            await wait_for_delivery(first, again[2], "after")


@pytest.mark.parametrize("has_jetstream", [True, pytest.param(False, marks=pytest.mark.long)])
async def test_health_fails_while_a_further_router_hangs(tmp_path: Path, has_jetstream: bool) -> None:
    jetstream = f'jetstream {{ store_dir: "{tmp_path}/store" }}' if has_jetstream else ""

    async def is_healthy() -> bool:
        return (await get(server, "/healthz")).json()["status"] == "ok"

    async def names_the_router() -> bool:
        return "1 of the node's routers" in (await get(server, "/healthz")).json().get("error", "")

    config = f"fleet {{ routers: 2 }}\n{jetstream}"
    async with running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as server:
        async with connect_to_each_router(server, routers=2):
            await eventually(is_healthy, within_s=TIMEOUT_S)
        second = server.role_pid("nf-router-2")
        os.kill(second, signal.SIGSTOP)
        try:
            await eventually(names_the_router, within_s=TIMEOUT_S)
            assert (await get(server, "/healthz?js-enabled-only=true")).json()["status"] == "ok"
        finally:
            os.kill(second, signal.SIGCONT)
        await eventually(is_healthy, within_s=TIMEOUT_S)


@pytest.mark.parametrize(("routers", "killed"), [(1, "nf-router"), (2, "nf-router"), (2, "nf-router-2")])
async def test_restarted_router_reuses_no_client_id(routers: int, killed: str) -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=f"fleet {{ routers: {routers} }}") as server,
        connect_to_each_router(server, routers=routers) as earlier,
    ):
        os.kill(server.role_pid(killed), signal.SIGKILL)
        number = 2 if killed == "nf-router-2" else 1
        await earlier[number].expect_closed()
        async with connect_to_each_router(server, routers=routers) as later:
            assert later[number].info["server_id"] == earlier[number].info["server_id"]
            used = {client.info["client_id"] // CIDS_PER_ROUTER for client in earlier.values()}
            assert later[number].info["client_id"] // CIDS_PER_ROUTER not in used


async def test_further_router_serves_no_client_before_it_has_the_interest_of_the_first() -> None:
    count = 16

    async def request(server: Server) -> None:
        async with connected_client(server, headers=True, no_responders=True) as client:
            await client.subscribe("reply")
            await client.publish("service", reply="reply")
            await client.ping_pong()  # A "no responders" would precede the PONG.

    async with (
        running_server(ServerKind.NATSFLEET, config="fleet { routers: 2 }") as server,
        connect_to_each_router(server, routers=2) as clients,
    ):
        await clients[1].subscribe("service")
        await clients[1].ping_pong()
        first = server.role_pid("nf-router")
        os.kill(first, signal.SIGSTOP)
        os.kill(server.role_pid("nf-router-2"), signal.SIGKILL)
        await clients[2].expect_closed()
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(request, server)
            await pace(1.5, why="the second router starts while the first one is silent")
            os.kill(first, signal.SIGCONT)
        for _ in range(count):
            assert (await clients[1].expect_message()).subject == "service"


@pytest.mark.parametrize("routers", [1, 2])
async def test_starting_node_has_all_interest_of_its_peer_before_it_serves(routers: int) -> None:
    subjects = [b"service.%d" % number for number in range(20_000)]
    async with running_server(ServerKind.NATSFLEET, config=cluster_config()) as peer, connected_client(peer) as service:
        await service.send(b"".join(b"SUB %b %b\r\n" % (subject, subject) for subject in subjects))
        await service.ping_pong()
        config = f"fleet {{ routers: {routers} }}\n" + cluster_config(routes=(peer.port("cluster"),))
        async with (
            running_server(ServerKind.NATSFLEET, config=config) as server,
            connected_client(server, headers=True, no_responders=True) as client,
        ):
            requests = b"".join(b"PUB %b reply 0\r\n\r\n" % subject for subject in subjects[::200])
            await client.send(b"SUB reply 1\r\n" + requests)
            await client.ping_pong()  # A "no responders" would precede the PONG.


async def test_all_routers_join_cluster() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG + cluster_config()) as server,
        running_server(ServerKind.NATSFLEET, config=cluster_config(routes=(server.port("cluster"),))) as other,
        connected_client(other) as outside,
        connect_to_each_router(server) as clients,
    ):
        for client in clients.values():
            assert client.info["cluster"] == "C"
            await wait_for_delivery(client, outside, "inward")
            await wait_for_delivery(outside, client, "outward")


async def test_nats_server_sees_one_peer() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG + cluster_config()) as server,
        running_server(
            ServerKind.NATS_SERVER, config=cluster_config(routes=(server.port("cluster"),)), monitoring=True
        ) as other,
        connected_client(other) as outside,
        connect_to_each_router(server) as clients,
    ):
        for client in clients.values():
            await wait_for_delivery(client, outside, "inward")
            await wait_for_delivery(outside, client, "outward")
        assert {route["remote_name"] for route in (await get(other, "/routez")).json()["routes"]} == {"big"}


async def test_routers_connect_with_cluster_auth() -> None:
    auth_config = cluster_config(more='authorization { user: "a b", password: "p@ss/word" }')
    async with (
        running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG + auth_config) as server,
        connect_to_each_router(server) as clients,
    ):
        await wait_for_delivery(clients[1], clients[3], "news")


async def test_port_conflict_is_detected_despite_reuseport() -> None:
    async with running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG) as server:
        address = f"127.0.0.1:{server.client_port}"
        with pytest.raises(ServerError, match="address already in use"):
            await trio.to_thread.run_sync(
                lambda: start_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG, listen=address)
            )


async def test_reload_reaches_all_routers() -> None:
    async with running_server(ServerKind.NATSFLEET, config=MULTI_ROUTER_CONFIG) as server:
        server.write_config(MULTI_ROUTER_CONFIG + "max_payload: 100\n")
        server.signal(signal.SIGHUP)
        with trio.fail_after(TIMEOUT_S):
            limits: set[int] = set()
            while limits != {100}:
                async with connect_to_each_router(server) as clients:
                    limits = {client.info["max_payload"] for client in clients.values()}


async def test_lame_duck_stops_all_routers() -> None:
    quick = MULTI_ROUTER_CONFIG + 'lame_duck_duration: "30s"\nlame_duck_grace_period: "0s"\n'
    async with running_server(ServerKind.NATSFLEET, config=quick) as server:
        server.signal(signal.SIGUSR2)
        await trio.to_thread.run_sync(server.wait_exit)
