"""Larger mixed clusters, and the control traffic between their servers."""

from __future__ import annotations

import signal
from contextlib import AsyncExitStack

import pytest

from tests.kit.clusters import PAIRS, cluster_config, clustered_pair, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.route_peer import route_peer
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
SYSTEM = "accounts { $SYS { users: [{user: s, password: s}] }, X { users: [{user: x, password: x}] } }\n"
FOUR = (ServerKind.NATS_SERVER, ServerKind.NATSFLEET, ServerKind.NATS_SERVER, ServerKind.NATSFLEET)


async def test_four_server_mixed_cluster() -> None:
    async with AsyncExitStack() as stack:
        servers: list[Server] = []
        for kind in FOUR:
            routes = tuple(server.port("cluster") for server in servers[:1])
            config = cluster_config(routes=routes)
            servers.append(await stack.enter_async_context(running_server(kind, config=config)))
        clients: list[RawClient] = [await stack.enter_async_context(connected_client(server)) for server in servers]
        for index, publisher in enumerate(clients):
            for to, subscriber in enumerate(clients):
                if index != to:
                    await wait_for_delivery(publisher, subscriber, f"from.{index}.to.{to}")
        for index, client in enumerate(clients):
            await client.subscribe("all", sid=f"{index}")
            await client.subscribe("one", sid=f"1{index}", queue="q")
            await client.ping_pong()
        for index, client in enumerate(clients):
            for to, other in enumerate(clients):
                if index != to:
                    await wait_for_delivery(client, other, f"again.{index}.to.{to}")
        await clients[0].send(b"PUB all 1\r\nx\r\n")
        for index, client in enumerate(clients):
            await client.expect(b"MSG all %d 1\r\nx\r\n" % index)
        for index, client in enumerate(clients):
            await client.send(b"PUB one 1\r\n%d\r\n" % index * 10)
        received: list[bytes] = []

        async def all_delivered() -> bool:
            """Collect in-flight messages from all queue members."""
            for client in clients:
                await client.send(b"PING\r\n")
                while (item := await client.next_item()) != b"PONG\r\n":
                    received.append(item.split(b"\r\n")[1])
            return len(received) >= 40

        await eventually(all_delivered)
        assert sorted(received) == [b"%d" % index for index in range(4) for _ in range(10)]


@pairs
async def test_lame_duck_server_is_removed_from_connect_urls(kinds: Kinds) -> None:
    lame_duck_config = "lame_duck_duration: 40s\nlame_duck_grace_period: 30s\n"
    async with clustered_pair(kinds, config=lame_duck_config) as (seed, joiner), connected_client(seed) as staying:
        own, other = f"127.0.0.1:{joiner.client_port}", f"127.0.0.1:{seed.client_port}"
        async with connected_client(joiner) as probe:
            await wait_for_delivery(staying, probe, "joined")
        async with connected_client(joiner, protocol=1) as client:
            assert client.info["connect_urls"] == [own, other]
            seed.signal(signal.SIGUSR2)
            info = await client.expect_info()
            assert info["connect_urls"] == [own]
            assert seed.is_running() and "ldm" not in info
        # nats-server ignores SIGTERM in lame duck mode.
        seed.signal(signal.SIGKILL)


@pairs
async def test_system_ping_reaches_all_servers(kinds: Kinds) -> None:
    system = {"user": "s", "pass": "s"}
    async with clustered_pair(kinds, config=SYSTEM) as (one, other), connected_client(one, **system) as a:
        async with connected_client(other, **system) as b:
            await wait_for_delivery(a, b, "joined")
        await a.subscribe("_INBOX.ping", sid="7")
        seen: set[str] = set()

        async def both_answered() -> bool:
            await a.send(b"PUB $SYS.REQ.SERVER.PING _INBOX.ping 0\r\n\r\nPING\r\n")
            while (item := await a.next_item()) != b"PONG\r\n":
                response = item.split(b"\r\n", 1)[1]
                seen.add(response.partition(b'"id":"')[2][:56].decode())
            return len(seen) == 2

        await eventually(both_answered)
        assert all(name.startswith("N") for name in seen)


@pairs
async def test_no_advertise_hides_connect_urls(kinds: Kinds) -> None:
    async with (
        clustered_pair(kinds, more="no_advertise: true") as (one, other),
        connected_client(one) as a,
        connected_client(other) as b,
    ):
        await wait_for_delivery(a, b, "joined")
        for server in (one, other):
            async with connected_client(server, protocol=1) as client:
                assert "connect_urls" not in client.info and client.info["cluster"] == "C"


async def test_idle_peer_times_out() -> None:
    extra = "authorization { user: r, password: s, timeout: 0.2 }"
    async with (
        running_server(ServerKind.NATSFLEET, config=cluster_config(more=extra)) as server,
        route_peer(server) as peer,
    ):
        assert await peer.read_until_closed() == [b"-ERR 'Authentication Timeout'"]


async def test_route_traffic_is_traced() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=cluster_config(), args=["-DV"]) as server,
        connected_client(server) as client,
    ):
        await client.subscribe("in")
        await client.ping_pong()
        async with route_peer(server) as peer:
            await peer.join("TRACED")
            await peer.send(b"RS+ $G out\r\nRS+ $G out q 1\r\nRMSG $G in | q 2\r\nhi\r\n")
            await client.expect(b"MSG in 1 2\r\nhi\r\n")
            await client.publish("out", b"there", reply="re.ply")
            expected = (
                "->> [RS+ $G in]",
                "<<- [RS+ $G out]",
                "<<- [RMSG $G in | q 2]",
                '<<- MSG_PAYLOAD: ["hi"]',
                "->> [RMSG $G out + re.ply q 5]",
                '->> MSG_PAYLOAD: ["there"]',
            )

            def missing_traces() -> list[str]:
                traces = [entry for entry in server.log_text().splitlines() if " - rid:" in entry]
                return [line for line in expected if not any(line in entry for entry in traces)]

            await eventually(lambda: not missing_traces(), what=" and ".join(expected))


async def test_reconnect_replaces_half_open_route() -> None:
    """After a partition, one side can detect a dead route before the other does."""
    async with running_server(ServerKind.NATSFLEET, config=cluster_config()) as server, route_peer(server) as dead:
        await dead.join("HALF")

        # The peer stops reading from this connection.
        async def can_reconnect() -> bool:
            async with route_peer(server) as again:
                await again.send(b'CONNECT {"cluster":"C"}\r\nINFO {"server_id":"HALF","cluster":"C"}\r\nPING\r\n')
                return bool(await again.read_until_pong())

        await eventually(can_reconnect, within_s=15, what="the second connection")
        await dead.read_until_closed()
