"""Routes between two servers, mixing natsfleet and nats-server."""

from __future__ import annotations

import os
import signal
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import pytest
import trio

from tests.cluster.supervised import has_exited
from tests.kit.clusters import PAIRS, cluster_config, clustered_pair, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
POOLED = 4
"""Default number of routes between two servers: a pool of three, plus one for the system account."""

ACCOUNTS = """
accounts {
    X { users: [{user: x, password: x}] }
    Y { users: [{user: y, password: y}] }
}
"""


@pairs
async def test_publish_across_route(kinds: Kinds) -> None:
    async with clustered_pair(kinds) as (one, other), connected_client(one) as a, connected_client(other) as b:
        await wait_for_delivery(a, b, "news")
        await wait_for_delivery(b, a, "news")
        await b.subscribe("news.*")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        await a.publish("news.local", b"hello", reply="an.answer")
        await b.expect(b"MSG news.local 1 an.answer 5\r\nhello\r\n")


@pairs
async def test_headers_are_forwarded(kinds: Kinds) -> None:
    async with (
        clustered_pair(kinds) as (one, other),
        connected_client(one, headers=True) as a,
        connected_client(other, headers=True) as b,
    ):
        await wait_for_delivery(a, b, "warm")
        await b.subscribe("h")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        await a.send(b"HPUB h 22 25\r\nNATS/1.0\r\nName: va\r\n\r\nabc\r\n")
        await b.expect(b"HMSG h 1 22 25\r\nNATS/1.0\r\nName: va\r\n\r\nabc\r\n")


@pairs
async def test_large_payload_is_forwarded(kinds: Kinds) -> None:
    payload = bytes(range(256)) * 2000
    async with clustered_pair(kinds) as (one, other), connected_client(one) as a, connected_client(other) as b:
        await wait_for_delivery(a, b, "big")
        await b.subscribe("big")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        for _ in range(20):
            await a.publish("big", payload)
        for _ in range(20):
            assert (await b.expect_message()).payload == payload


@pairs
async def test_request_reply_across_route(kinds: Kinds) -> None:
    async with clustered_pair(kinds) as (one, other), connected_client(one) as a, connected_client(other) as b:
        await wait_for_delivery(a, b, "warm")
        await wait_for_delivery(b, a, "warm")
        await b.subscribe("service", queue="workers")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        await a.subscribe("_INBOX.one", sid="7")
        await a.publish("service", b"question", reply="_INBOX.one")
        request = await b.expect_message()
        assert (request.subject, request.reply, request.payload) == ("service", "_INBOX.one", b"question")
        await b.publish(request.reply, b"answer")
        await a.expect(b"MSG _INBOX.one 7 6\r\nanswer\r\n")


@pairs
async def test_no_responders_in_cluster(kinds: Kinds) -> None:
    options = {"headers": True, "no_responders": True}
    async with (
        clustered_pair(kinds) as (one, other),
        connected_client(one, **options) as a,
        connected_client(other) as b,
    ):
        await wait_for_delivery(a, b, "service")
        await wait_for_delivery(b, a, "ready")
        await a.subscribe("_INBOX.two", sid="7")
        await a.send(b"PUB service _INBOX.two 8\r\nquestion\r\n")
        await a.expect_match(rb"HMSG _INBOX.two 7 \d+ \d+\r\nNATS/1.0 503.*")


@pairs
async def test_queue_group_delivers_once(kinds: Kinds) -> None:
    async with (
        clustered_pair(kinds) as (one, other),
        connected_client(one) as a,
        connected_client(one) as c,
        connected_client(other) as b,
    ):
        await wait_for_delivery(a, b, "warm")
        await wait_for_delivery(b, a, "warm")
        await b.subscribe("jobs", sid="2", queue="q")
        await b.subscribe("jobs.done", sid="3")
        await c.subscribe("jobs", sid="1", queue="q")
        await c.ping_pong()
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        for number in range(200):
            await a.publish("jobs", b"%d" % number)
        await a.publish("jobs.done")
        await a.ping_pong()
        received = Counter[bytes]()
        local_count = 0
        while (message := await b.expect_message()).subject == "jobs":
            received[message.payload] += 1
        await c.send(b"PING\r\n")
        while (item := await c.next_item()) != b"PONG\r\n":
            received[item.split(b"\r\n")[1]] += 1
            local_count += 1
        assert received == Counter(b"%d" % number for number in range(200))
        # Local and remote queue members are equally likely to be chosen.
        assert 50 <= local_count <= 150


@pairs
async def test_last_unsubscribe_removes_interest(kinds: Kinds) -> None:
    options = {"headers": True, "no_responders": True}
    async with (
        clustered_pair(kinds) as (one, other),
        connected_client(one, **options) as a,
        connected_client(other) as b,
    ):
        await wait_for_delivery(a, b, "warm")
        await wait_for_delivery(b, a, "warm")
        await b.subscribe("twice", sid="1")
        await b.subscribe("twice", sid="2")
        await b.send(b"UNSUB 1\r\n")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        await a.publish("twice", b"x")
        await b.expect(b"MSG twice 2 1\r\nx\r\n")
        await b.send(b"UNSUB 2\r\n")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        await a.subscribe("_INBOX.gone", sid="7")
        await a.send(b"PUB twice _INBOX.gone 1\r\nx\r\n")
        await a.expect_match(rb"HMSG _INBOX.gone 7 \d+ \d+\r\nNATS/1.0 503.*")


@pairs
async def test_accounts_are_isolated_across_route(kinds: Kinds) -> None:
    x, y = {"user": "x", "pass": "x"}, {"user": "y", "pass": "y"}
    async with (
        clustered_pair(kinds, config=ACCOUNTS) as (one, other),
        connected_client(one, **x) as ax,
        connected_client(other, **x) as bx,
        connected_client(other, **y) as by,
        connected_client(one, **y) as ay,
    ):
        await by.subscribe("both")
        await wait_for_delivery(ax, bx, "both")
        await wait_for_delivery(ay, by, "y.only")
        await bx.subscribe("both", sid="5")
        await bx.ping_pong()
        await wait_for_delivery(bx, ax, "ready")
        await ax.publish("both", b"of x")
        await bx.expect(b"MSG both 5 4\r\nof x\r\n")
        await ay.publish("both", b"of y")
        await by.expect(b"MSG both 1 4\r\nof y\r\n")


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
async def test_reconnect_restores_interest(kinds: Kinds) -> None:
    seed_kind, joiner_kind = kinds
    [port] = free_ports(1)
    seed_config = cluster_config(listen=f"127.0.0.1:{port}")
    async with AsyncExitStack() as stack:
        async with running_server(seed_kind, config=seed_config) as seed:
            joining = cluster_config(routes=(port,))
            joiner = await stack.enter_async_context(running_server(joiner_kind, config=joining))
            b = await stack.enter_async_context(connected_client(joiner))
            async with connected_client(seed) as a:
                await wait_for_delivery(a, b, "before")
        await b.subscribe("kept")
        async with running_server(seed_kind, config=seed_config) as again, connected_client(again) as a:
            await wait_for_delivery(a, b, "after")
            await a.publish("kept", b"x")
            await b.expect(b"MSG kept 1 1\r\nx\r\n")


@pairs
async def test_wrong_cluster_name_is_rejected(kinds: Kinds) -> None:
    async with running_server(kinds[0], config=cluster_config(name="ONE")) as seed:
        joining = cluster_config(name="OTHER", routes=(seed.port("cluster"),))
        async with running_server(kinds[1], config=joining) as joiner:
            expected = "Rejecting connection, cluster name"
            await eventually(lambda: expected in seed.log_text() + joiner.log_text())


@pairs
async def test_route_authentication(kinds: Kinds) -> None:
    auth = "authorization { user: r, password: s3cret }"
    async with running_server(kinds[0], config=cluster_config(more=auth)) as seed:
        port = seed.port("cluster")
        known = f'cluster {{ name: C, listen: "127.0.0.1:-1", routes: ["nats://r:s3cret@127.0.0.1:{port}"] }}'
        async with (
            running_server(kinds[1], config=known) as joiner,
            connected_client(seed) as a,
            connected_client(joiner) as b,
        ):
            await wait_for_delivery(a, b, "let.in")
        async with running_server(kinds[1], config=cluster_config(routes=(port,))) as unauthenticated:
            await eventually(lambda: "Authorization Violation" in unauthenticated.log_text())


@pytest.mark.parametrize("joiner", [ServerKind.NATSFLEET, ServerKind.NATS_SERVER], ids=lambda kind: kind.value)
@pytest.mark.parametrize("seed", [ServerKind.NATSFLEET, ServerKind.NATS_SERVER], ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_discovery_through_seed(seed: ServerKind, joiner: ServerKind) -> None:
    async with running_server(seed, config=cluster_config()) as first:
        routes = (first.port("cluster"),)
        async with (
            running_server(joiner, config=cluster_config(routes=routes)) as second,
            running_server(ServerKind.NATSFLEET, config=cluster_config(routes=routes)) as third,
            connected_client(second) as b,
            connected_client(third) as c,
        ):
            await wait_for_delivery(b, c, "found")
            await wait_for_delivery(c, b, "found")


async def test_route_to_self_is_ignored() -> None:
    """Deployments commonly give all nodes the same route list."""
    [port] = free_ports(1)
    own = cluster_config(listen=f"127.0.0.1:{port}", routes=(port,))
    async with running_server(ServerKind.NATSFLEET, config=own, args=["-D"]) as server:
        await eventually(lambda: "Detected route to self" in server.log_text())
        async with connected_client(server) as client:
            await client.ping_pong()


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
async def test_simultaneous_connect_does_not_duplicate_messages(kinds: Kinds) -> None:
    ports = free_ports(2)
    configs = [cluster_config(listen=f"127.0.0.1:{own}", routes=tuple(ports)) for own in ports]
    async with AsyncExitStack() as stack:
        servers: dict[int, Server] = {}

        async def start(index: int) -> None:
            servers[index] = await stack.enter_async_context(running_server(kinds[index], config=configs[index]))

        async with trio.open_nursery() as nursery:
            for index in range(2):
                nursery.start_soon(start, index)
        a = await stack.enter_async_context(connected_client(servers[0]))
        b = await stack.enter_async_context(connected_client(servers[1]))
        await wait_for_delivery(a, b, "met")
        await wait_for_delivery(b, a, "met")
        for number in range(20):
            await b.subscribe(f"once.{number}", sid=f"{number}")
        await b.ping_pong()
        await wait_for_delivery(b, a, "ready")
        for number in range(20):
            await a.publish(f"once.{number}", b"x")
            await b.expect(b"MSG once.%d %d 1\r\nx\r\n" % (number, number))
        await b.ping_pong()


async def test_mesh_survives_seed_loss() -> None:
    """Start servers from flags, stop the seed, then add a server through a remaining one."""
    async with AsyncExitStack() as stack:

        async def node(*routes: int) -> Server:
            flags = ["--cluster", "nats://127.0.0.1:-1", "--cluster_name", "walk"]
            if routes:
                flags += ["--routes", ",".join(f"nats://127.0.0.1:{port}" for port in routes)]
            return await stack.enter_async_context(running_server(ServerKind.NATSFLEET, args=flags))

        async with running_server(
            ServerKind.NATSFLEET, args=["--cluster", "nats://127.0.0.1:-1", "--cluster_name", "walk"]
        ) as seed:
            first = await node(seed.port("cluster"))
            second = await node(seed.port("cluster"))
            a = await stack.enter_async_context(connected_client(first))
            b = await stack.enter_async_context(connected_client(second))
            await wait_for_delivery(a, b, "with.seed")
        await wait_for_delivery(a, b, "without.seed")
        third = await node(first.port("cluster"))
        c = await stack.enter_async_context(connected_client(third))
        for publisher, subscriber in ((a, c), (c, a), (b, c), (c, b)):
            await wait_for_delivery(publisher, subscriber, "with.third")


async def test_generated_cluster_names_converge() -> None:
    async with AsyncExitStack() as stack:
        seed = await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=cluster_config(name="")))
        joining = cluster_config(name="", routes=(seed.port("cluster"),))
        joiner = await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=joining))
        a = await stack.enter_async_context(connected_client(seed))
        b = await stack.enter_async_context(connected_client(joiner))
        await wait_for_delivery(a, b, "one.name")
        async with connected_client(seed) as one, connected_client(joiner) as other:
            assert one.info["cluster"] == other.info["cluster"] != ""


async def test_routes_recover_after_router_restart() -> None:
    """The restarted router rejoins the cluster and receives all interest again."""
    async with (
        clustered_pair((ServerKind.NATSFLEET, ServerKind.NATSFLEET)) as (one, other),
        connected_client(other) as b,
    ):
        async with connected_client(one) as a:
            await wait_for_delivery(a, b, "before")
        await b.subscribe("kept")
        await b.ping_pong()
        router = one.role_pid("nf-router")
        os.kill(router, signal.SIGKILL)
        await eventually(lambda: has_exited(router), what="the router to exit")
        async with connected_client(one) as a:
            await wait_for_delivery(a, b, "after")
            await a.publish("kept", b"x")
            await b.expect(b"MSG kept 1 1\r\nx\r\n")


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
async def test_monitoring_lists_route_on_both_sides(kinds: Kinds) -> None:
    async with AsyncExitStack() as stack:
        seed = await stack.enter_async_context(running_server(kinds[0], config=cluster_config(), monitoring=True))
        joining = cluster_config(routes=(seed.port("cluster"),))
        joiner = await stack.enter_async_context(running_server(kinds[1], config=joining, monitoring=True))
        a = await stack.enter_async_context(connected_client(seed))
        b = await stack.enter_async_context(connected_client(joiner))
        await wait_for_delivery(a, b, "seen")
        await wait_for_delivery(b, a, "seen")
        for server, other, solicited in ((joiner, seed, True), (seed, joiner, False)):
            await eventually(partial(has_routes, server, POOLED))

            async def flushed_routes(server=server):
                page = await fetch(server, "/routez")
                return not any(row["pending_size"] for row in page["routes"]) and page

            page = await eventually(flushed_routes)
            remote = (await fetch(other, "/varz"))["server_id"]
            assert page["num_routes"] == len(page["routes"]) == POOLED
            for row in page["routes"]:
                assert (row["remote_id"], row["pending_size"]) == (remote, 0)
                assert (row["did_solicit"], row["is_configured"]) == (solicited, solicited)
            assert [row["account"] for row in page["routes"] if "account" in row] == ["$SYS"]
            busy = [row for row in page["routes"] if row["in_msgs"] and row["out_msgs"] and "account" not in row]
            assert len(busy) == 1
            varz = await fetch(server, "/varz")
            assert (varz["routes"], varz["remotes"], varz["cluster"]["name"]) == (POOLED, 1, "C")
            assert varz["cluster"]["cluster_port"] == server.port("cluster") and varz["cluster"]["pool_size"] == 3


async def has_routes(server: Server, count: int) -> bool:
    return bool((await fetch(server, "/varz"))["routes"] == count)


async def fetch(server: Server, path: str) -> Any:
    """Fetch a monitoring endpoint."""
    return (await get(server, path)).json()
