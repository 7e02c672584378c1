"""Route pools and pinned accounts between natsfleet and nats-server."""

from __future__ import annotations

import json
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

import pytest
import trio

from tests.kit.clusters import PAIRS, cluster_config, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import consistently, eventually
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import system_client

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
POOL = 3
USERS = """
accounts {
    X { users: [{user: x, password: x}] }
    Y { users: [{user: y, password: y}] }
    $SYS { users: [{user: s, password: s}] }
}
"""
USERS_WITH_Z = USERS.replace("$SYS {", "Z { users: [{user: z, password: z}] }\n    $SYS {")
QUIET_S = 1.5


async def get_json(server: Server, path: str) -> Any:
    """Fetch a monitoring endpoint."""
    return (await get(server, path)).json()


async def wait_for_routes(server: Server, count: int) -> None:
    await eventually(partial(has_routes, server, count), within_s=20, what=f"{count} routes")


async def has_routes(server: Server, count: int) -> bool:
    return bool((await get_json(server, "/varz"))["routes"] == count)


async def has_active_servers(server: Server, count: int) -> bool:
    async with system_client(server, user="s", password="s") as system:
        return bool((await system.request("$SYS.REQ.SERVER.ID.STATSZ"))["statsz"]["active_servers"] == count)


async def get_route_ids(server: Server) -> dict[str, list[int]]:
    """Return route IDs by pinned account. Pooled routes are under ""."""
    route_ids: dict[str, list[int]] = {}
    for row in (await get_json(server, "/routez"))["routes"]:
        route_ids.setdefault(row.get("account", ""), []).append(row["rid"])
    return route_ids


@asynccontextmanager
async def pooled_pair(
    kinds: Kinds, *, seed: str = "", joiner: str = "", joiner_users: str = USERS
) -> AsyncIterator[tuple[Server, Server]]:
    """Run a seed and a joiner with monitoring. `seed` and `joiner` are extra lines for their cluster blocks."""
    async with AsyncExitStack() as stack:
        first = cluster_config(more=seed) + USERS
        one = await stack.enter_async_context(running_server(kinds[0], config=first, monitoring=True))
        second = cluster_config(routes=(one.port("cluster"),), more=joiner) + joiner_users
        yield one, await stack.enter_async_context(running_server(kinds[1], config=second, monitoring=True))


async def has_rids(server: Server, expected: dict[str, list[int]]) -> bool:
    """Return whether the server has exactly these route IDs."""
    route_ids = await get_route_ids(server)
    return {account: sorted(rids) for account, rids in route_ids.items()} == {a: sorted(r) for a, r in expected.items()}


async def reload(server: Server, config: str) -> None:
    """Write `config` and wait until the server has reloaded it."""
    server.write_config(config)
    before = server.log_text().count("Reloaded server configuration")
    server.signal(signal.SIGHUP)
    await eventually(lambda: server.log_text().count("Reloaded server configuration") > before)


async def wait_for_accounts(one: Server, other: Server, *users: str) -> None:
    """Wait until messages flow in both directions in each user's account."""
    for user in users:
        async with (
            connected_client(one, user=user, **{"pass": user}) as a,
            connected_client(other, user=user, **{"pass": user}) as b,
        ):
            await wait_for_delivery(a, b, f"there.{user}")
            await wait_for_delivery(b, a, f"back.{user}")


@pairs
async def test_default_pool_and_system_route(kinds: Kinds) -> None:
    async with pooled_pair(kinds) as (one, other):
        for server in (one, other):
            await wait_for_routes(server, POOL + 1)
        await wait_for_accounts(one, other, "x", "y", "s")
        route_ids = await get_route_ids(one)
        assert {account: len(rids) for account, rids in route_ids.items()} == {"": POOL, "$SYS": 1}
        await consistently(partial(has_rids, one, route_ids), for_s=QUIET_S)


@pairs
async def test_pinned_account_has_dedicated_route(kinds: Kinds) -> None:
    async with pooled_pair(kinds, seed="accounts: [X]", joiner="accounts: [X]") as (one, other):
        for server in (one, other):
            await wait_for_routes(server, POOL + 2)
        await wait_for_accounts(one, other, "x", "y", "s")
        for server in (one, other):
            rows = (await get_json(server, "/routez"))["routes"]
            [pinned] = [row for row in rows if row.get("account") == "X"]
            assert pinned["in_msgs"] > 0 and pinned["out_msgs"] > 0


@pairs
@pytest.mark.parametrize(("seed", "joiner", "size"), [(1, 5, 5), (5, 1, 5), (4, 3, 4), (1, 1, 1)])
async def test_larger_pool_size_wins(kinds: Kinds, seed: int, joiner: int, size: int) -> None:
    async with pooled_pair(kinds, seed=f"pool_size: {seed}", joiner=f"pool_size: {joiner}") as (one, other):
        for server in (one, other):
            await wait_for_routes(server, size + 1)
        await wait_for_accounts(one, other, "x", "y", "s")


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("unpooled", [0, 1])
async def test_disabled_pooling_uses_one_route(kinds: Kinds, unpooled: int) -> None:
    texts = ["", ""]
    texts[unpooled] = "pool_size: -1"
    async with pooled_pair(kinds, seed=texts[0], joiner=texts[1]) as (one, other):
        await wait_for_accounts(one, other, "x", "y", "s")
        for server in (one, other):
            await consistently(partial(has_routes, server, 1), for_s=QUIET_S)


@pairs
async def test_pool_is_restored_after_restart(kinds: Kinds) -> None:
    async with AsyncExitStack() as stack:
        [port] = free_ports(1)
        seed_config = cluster_config(listen=f"127.0.0.1:{port}") + USERS
        seed = await stack.enter_async_context(running_server(kinds[0], config=seed_config, monitoring=True))
        joining = cluster_config(routes=(port,)) + USERS
        for _ in range(2):
            async with running_server(kinds[1], config=joining, monitoring=True) as joiner:
                await wait_for_routes(seed, POOL + 1)
                await wait_for_routes(joiner, POOL + 1)
                await wait_for_accounts(seed, joiner, "x", "s")
                joiner.signal(signal.SIGKILL)
                await wait_for_routes(seed, 0)
        async with running_server(kinds[1], config=joining, monitoring=True) as joiner:
            await wait_for_routes(joiner, POOL + 1)
            seed.signal(signal.SIGKILL)
            await wait_for_routes(joiner, 0)
            await trio.to_thread.run_sync(seed.assert_no_processes_left)
            async with running_server(kinds[0], config=seed_config, monitoring=True) as seed_again:
                for server in (joiner, seed_again):
                    await wait_for_routes(server, POOL + 1)
                await wait_for_accounts(seed_again, joiner, "x", "y", "s")


@pairs
async def test_simultaneous_connect_does_not_flap(kinds: Kinds) -> None:
    ports = free_ports(2)
    configs = [cluster_config(listen=f"127.0.0.1:{own}", routes=tuple(ports)) + USERS for own in ports]
    async with AsyncExitStack() as stack:
        servers: dict[int, Server] = {}

        async def start(index: int) -> None:
            running = running_server(kinds[index], config=configs[index], monitoring=True)
            servers[index] = await stack.enter_async_context(running)

        async with trio.open_nursery() as nursery:
            for index in range(2):
                nursery.start_soon(start, index)
        for server in servers.values():
            await wait_for_routes(server, POOL + 1)
        await wait_for_accounts(servers[0], servers[1], "x", "y", "s")
        for server in servers.values():
            await consistently(partial(has_rids, server, await get_route_ids(server)), for_s=QUIET_S)


@pytest.mark.parametrize("seed", [ServerKind.NATSFLEET, ServerKind.NATS_SERVER], ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_mixed_cluster_forms_full_mesh(seed: ServerKind) -> None:
    kinds = (seed, ServerKind.NATS_SERVER, ServerKind.NATSFLEET, ServerKind.NATSFLEET)
    async with AsyncExitStack() as stack:
        servers: list[Server] = []
        for kind in kinds:
            routes = tuple(server.port("cluster") for server in servers[:1])
            config = cluster_config(routes=routes, more="accounts: [X]") + USERS
            servers.append(await stack.enter_async_context(running_server(kind, config=config, monitoring=True)))
        for server in servers:
            await wait_for_routes(server, (len(servers) - 1) * (POOL + 2))
            assert (await get_json(server, "/varz"))["remotes"] == len(servers) - 1
        ours = servers[2:]
        for server in ours:
            await eventually(partial(has_active_servers, server, len(servers)), what="all servers to be active")
            async with connected_client(server, user="s", **{"pass": "s"}) as client:
                inbox = f"_INBOX.{client.info['server_id']}"
                await client.subscribe(inbox, sid="7")
                await client.send(f"PUB $SYS.REQ.SERVER.PING {inbox} 0\r\n\r\n".encode())
                server_id = (await get_json(server, "/varz"))["server_id"]
                stats: dict[str, Any] = {}
                while stats.get("server", {}).get("id") != server_id:
                    stats = json.loads((await client.expect_message()).payload)
                stats = stats["statsz"]
                assert stats["active_servers"] == len(servers)
                assert len(stats["routes"]) == (len(servers) - 1) * (POOL + 2)
                assert {"rid", "name", "sent", "received", "pending"} == set(stats["routes"][0])


@pytest.mark.parametrize("kinds", PAIRS[:2], ids=pair_name)
async def test_account_added_by_reload_has_remote_interest(kinds: Kinds) -> None:
    """Only natsfleet is reloaded here, because nats-server discards remote interest in unknown accounts."""
    z, x = {"user": "z", "pass": "z"}, {"user": "x", "pass": "x"}
    async with pooled_pair(kinds, joiner_users=USERS_WITH_Z) as (seed, joiner), connected_client(joiner, **z) as remote:
        await remote.subscribe("z.kept")
        await remote.subscribe("z.group", sid="2", queue="q")
        await remote.subscribe("z.gone", sid="3")
        await remote.ping_pong()
        async with connected_client(seed, **x) as a, connected_client(joiner, **x) as b:
            await wait_for_delivery(a, b, "joined")
        # Z need not share a pooled route with X.
        for server in (seed, joiner):
            await wait_for_routes(server, POOL + 1)
        await remote.send(b"UNSUB 3\r\n")
        await remote.ping_pong()
        await reload(seed, cluster_config() + USERS_WITH_Z)
        async with connected_client(seed, **z) as local:
            await local.send(b"PUB z.gone 1\r\nc\r\nPUB z.kept 1\r\na\r\nPUB z.group 1\r\nb\r\n")
            await remote.expect(b"MSG z.kept 1 1\r\na\r\n")
            await remote.expect(b"MSG z.group 2 1\r\nb\r\n")
            await wait_for_delivery(remote, local, "z.back")


async def test_reloaded_client_advertise_propagates() -> None:
    """nats-server neither sends nor applies this update."""
    x = {"user": "x", "pass": "x"}
    async with pooled_pair((ServerKind.NATSFLEET, ServerKind.NATSFLEET)) as (seed, joiner):
        async with connected_client(seed, **x) as a, connected_client(joiner, **x) as b:
            await wait_for_delivery(a, b, "joined")
        await reload(seed, cluster_config() + USERS + 'client_advertise: "elsewhere:4333"\n')

        async def is_advertised() -> bool:
            async with connected_client(joiner, protocol=1, **x) as client:
                return "elsewhere:4333" in client.info["connect_urls"]

        await eventually(is_advertised)


@pairs
@pytest.mark.parametrize("first", [0, 1], ids=["seed-first", "joiner-first"])
async def test_reload_pins_and_unpins_account(kinds: Kinds, first: int) -> None:
    x = {"user": "x", "pass": "x"}
    async with pooled_pair(kinds) as servers:
        blocks = [(), (servers[0].port("cluster"),)]
        async with connected_client(servers[0], **x) as a, connected_client(servers[1], **x) as b:
            for client in (a, b):
                await client.subscribe("kept")
                await client.ping_pong()
            await wait_for_delivery(a, b, "before")
            await wait_for_delivery(b, a, "before")
            for extra, count in (("accounts: [X]", POOL + 2), ("", POOL + 1)):
                for index in (first, 1 - first):
                    await reload(servers[index], cluster_config(routes=blocks[index], more=extra) + USERS)
                for server in servers:
                    await wait_for_routes(server, count)
                await wait_for_delivery(a, b, "after")
                await wait_for_delivery(b, a, "after")
                for publisher, subscriber in ((a, b), (b, a)):
                    await publisher.send(b"PUB kept 4\r\nonce\r\n")
                    await publisher.expect(b"MSG kept 1 4\r\nonce\r\n")
                    await subscriber.expect(b"MSG kept 1 4\r\nonce\r\n")
                    await wait_for_delivery(publisher, subscriber, "mark")


@pytest.mark.matrix
@pairs
@pytest.mark.parametrize("index", [0, 1], ids=["seed", "joiner"])
async def test_reload_changes_pool_size(kinds: Kinds, index: int) -> None:
    async with pooled_pair(kinds) as servers:
        routes = (servers[0].port("cluster"),) if index else ()
        for extra, count in (("pool_size: 5", 6), ("pool_size: -1", 1), ("", POOL + 1)):
            await reload(servers[index], cluster_config(routes=routes, more=extra) + USERS)
            for server in servers:
                await wait_for_routes(server, count)
            await wait_for_accounts(*servers, "x", "y", "s")
