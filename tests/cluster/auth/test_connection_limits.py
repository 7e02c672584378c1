"""An account's connection and leafnode limits hold across routers, routes and gateways."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.conftest import Dial
from tests.kit.clusters import PAIRS, cluster_config, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import system_client
from tests.kit.tenants import (
    OPERATOR,
    TOO_MANY_CONNECTIONS,
    full_resolver,
    is_admitted,
    log_in,
    log_in_to_system,
    push,
)

Kinds = tuple[ServerKind, ServerKind]
OURS = (ServerKind.NATSFLEET, ServerKind.NATSFLEET)
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
links = pytest.mark.parametrize("link", ["route", "gateway"])

APP, SYS = {"user": "a", "pass": "a"}, {"user": "sys", "pass": "sys"}
LEAFNODES = 'leafnodes { listen: "127.0.0.1:-1" }\n'
WAIT_S = 20.0
CONNS_INTERVAL_S = 30.0
"""Less than the 30 s after which a server repeats its counts."""


def accounts(limits: str) -> str:
    return f"""
    accounts {{
        A {{ users: [{{user: a, password: a}}], limits {{ {limits} }} }}
        SYS {{ users: [{{user: sys, password: sys}}] }}
    }}
    system_account: SYS
    """


def link_config(link: str, name: str, port: int = 0) -> str:
    if link == "route":
        return cluster_config(routes=(port,) if port else ())
    return gateway_config(name=name, remotes={"FIRST": port} if port else {})


async def link_port(server: Server, link: str) -> int:
    return server.port("cluster") if link == "route" else await gateway_port(server)


async def wait_for_events(sender: Server, receiver: Server) -> None:
    """Wait until the receiver has had the system events that the sender has published so far."""
    async with connected_client(sender, **SYS) as publisher, connected_client(receiver, **SYS) as subscriber:
        await wait_for_delivery(publisher, subscriber, "probe")


@asynccontextmanager
async def linked_pair(kinds: Kinds, link: str, config: str) -> AsyncIterator[tuple[Server, Server]]:
    async with running_server(kinds[0], config=link_config(link, "FIRST") + config) as first:
        joined = link_config(link, "SECOND", await link_port(first, link)) + config
        async with running_server(kinds[1], config=joined) as second:
            await wait_for_events(first, second)
            await wait_for_events(second, first)
            yield first, second


async def wait_for_refusal(server: Server, *, within_s: float = WAIT_S) -> None:
    async def is_refused() -> bool:
        async with raw_client(server) as client:
            return not await is_admitted(client, **APP)

    await eventually(is_refused, within_s=within_s)


async def wait_for_admission(server: Server, dial: Dial) -> RawClient:
    async def admitted() -> RawClient | None:
        client: RawClient = await dial(server)
        return client if await is_admitted(client, **APP) else None

    client = await eventually(admitted, within_s=WAIT_S)
    assert client is not None
    return client


async def expect_limit_error(client: RawClient) -> None:
    await client.expect_err_and_close(TOO_MANY_CONNECTIONS, within_s=WAIT_S)


@pairs
@links
async def test_clients_count_on_every_server(kinds: Kinds, link: str, login: Dial, dial: Dial) -> None:
    async with linked_pair(kinds, link, accounts("max_connections: 2")) as (first, second):
        leaving, staying = await login(first, **APP), await login(first, **APP)
        await wait_for_events(first, second)
        assert not await is_admitted(await dial(second), **APP)
        await leaving.aclose()
        moved = await wait_for_admission(second, dial)
        await wait_for_events(second, first)
        assert not await is_admitted(await dial(first), **APP)
        await staying.ping_pong()
        await moved.ping_pong()


@pairs
async def test_leafnodes_count_on_every_server(kinds: Kinds) -> None:
    async with (
        linked_pair(kinds, "route", LEAFNODES + accounts("max_leafnodes: 1")) as (first, second),
        leaf_peer(first) as admitted,
        leaf_peer(second) as refused,
    ):
        await admitted.join("one", server_id="ONE", **APP)
        await wait_for_events(first, second)
        await refused.send_connect(name="two", server_id="TWO", **APP)
        assert f"-ERR '{TOO_MANY_CONNECTIONS}'".encode() in await refused.read_until_closed()


@pairs
@links
async def test_new_server_learns_the_counts(kinds: Kinds, link: str, login: Dial, dial: Dial) -> None:
    # The first server's limit is higher, so that it never closes its client because of the second one's.
    async with running_server(kinds[0], config=link_config(link, "FIRST") + accounts("max_connections: 100")) as first:
        await login(first, **APP)
        joined = link_config(link, "SECOND", await link_port(first, link)) + accounts("max_connections: 1")
        async with running_server(kinds[1], config=joined) as second:
            if link == "route" and kinds[1] is ServerKind.NATSFLEET:
                assert not await is_admitted(await dial(second), **APP)
            # If nats-server misses the counts when it connects, it learns them from the next periodic event.
            grace_s = CONNS_INTERVAL_S if kinds[1] is ServerKind.NATS_SERVER else 0
            await wait_for_refusal(second, within_s=WAIT_S + grace_s)


@pytest.mark.parametrize(
    ("kind", "link"),
    [(ServerKind.NATSFLEET, "route"), (ServerKind.NATS_SERVER, "gateway")],
    ids=["route", "gateway"],
)
@pytest.mark.mixed
async def test_crashed_server_releases_its_connections(kind: ServerKind, link: str, login: Dial, dial: Dial) -> None:
    async with linked_pair((ServerKind.NATSFLEET, kind), link, accounts("max_connections: 1")) as (first, second):
        await login(second, **APP)
        await wait_for_events(second, first)
        assert not await is_admitted(await dial(first), **APP)
        second.kill()
        await wait_for_admission(first, dial)


async def test_newest_connection_closes_when_a_silent_server_returns(login: Dial, dial: Dial) -> None:
    async with linked_pair(OURS, "route", accounts("max_connections: 1")) as (first, second):
        older = await login(second, **APP)
        await wait_for_events(second, first)
        router = second.role_pid("nf-router")
        os.kill(router, signal.SIGSTOP)
        try:
            newer = await wait_for_admission(first, dial)
        finally:
            os.kill(router, signal.SIGCONT)
        await expect_limit_error(newer)
        await older.ping_pong()


@pairs
async def test_lower_limit_closes_the_newest_in_the_cluster(kinds: Kinds, dial: Dial) -> None:
    account = Issuer("account")
    config = full_resolver({account: account_jwt(account, OPERATOR)})
    async with (
        running_server(kinds[0], config=cluster_config() + config) as first,
        running_server(kinds[1], config=cluster_config(routes=(first.port("cluster"),)) + config) as second,
    ):
        systems = [await log_in_to_system(await dial(server)) for server in (first, second)]
        await wait_for_delivery(systems[0].client, systems[1].client, "probe")
        await wait_for_delivery(systems[1].client, systems[0].client, "probe")
        clients = [await log_in(await dial(server), account) for server in (first, second, first, second, first)]
        await push(systems[0], account, servers=2, limits={"conn": 3})
        if kinds == OURS:
            for client in clients[3:]:
                await expect_limit_error(client)
            for client in clients[:3]:
                await client.ping_pong()
            return

        # A nats-server closes its own newest clients, even if newer ones are elsewhere.
        async def is_within_limit() -> bool:
            pages = [await systems[0].request(f"$SYS.REQ.SERVER.{system.server_id}.CONNZ", body) for system in systems]
            return sum(page["data"]["num_connections"] for page in pages) <= 3

        body = b'{"acc":"%b"}' % account.public.encode()
        await eventually(is_within_limit, within_s=WAIT_S)
        await clients[kinds.index(ServerKind.NATSFLEET)].ping_pong()


async def test_first_limit_by_reload_closes_the_newest_leafnode(login: Dial) -> None:
    async with linked_pair(OURS, "route", LEAFNODES + accounts("")) as servers, AsyncExitStack() as stack:
        leaves = [await stack.enter_async_context(leaf_peer(server)) for server in servers]
        for number, leaf in enumerate(leaves):
            await leaf.join(f"edge{number}", server_id=f"E{number}", **APP)
        clients = [await login(servers[1], **APP) for _ in range(3)]
        for server in servers:
            server.config_path.write_text(
                server.config_path.read_text().replace("limits { ", "limits { max_leafnodes: 1")
            )
            server.signal(signal.SIGHUP)
        assert f"-ERR '{TOO_MANY_CONNECTIONS}'".encode() in await leaves[1].read_until_closed()
        await leaves[0].read_until_pong()
        for client in clients:
            await client.ping_pong()


async def test_routers_of_one_node_share_the_limit(dial: Dial) -> None:
    config = "fleet { routers: 3 }\nno_system_account: true\n" + accounts("%s").replace("system_account: SYS", "")
    async with running_server(ServerKind.NATSFLEET, config=config % "max_connections: 12") as server:
        clients = [await wait_for_admission(server, dial) for _ in range(12)]
        server.write_config(config % "max_connections: 2")
        server.signal(signal.SIGHUP)
        for client in clients[2:]:
            await expect_limit_error(client)
        for _ in range(12):
            if await is_admitted(extra := await dial(server), **APP):
                await expect_limit_error(extra)
        for client in clients[:2]:
            await client.ping_pong()


@pytest.mark.mixed
@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_all_routers_count_for_and_with_a_peer(kind: ServerKind, login: Dial, dial: Dial) -> None:
    config = accounts("max_connections: 8")
    async with running_server(kind, config=cluster_config() + config) as peer:
        joined = "fleet { routers: 3 }\n" + cluster_config(routes=(peer.port("cluster"),)) + config
        async with running_server(ServerKind.NATSFLEET, config=joined) as node, system_client(peer) as system:
            await system.subscribe("$SYS.ACCOUNT.A.SERVER.CONNS")
            await wait_for_events(node, peer)
            await login(peer, **APP)
            for _ in range(7):
                await login(node, **APP)
            while (await system.next_message("CONNS")).json()["conns"] < 7:
                pass
            await wait_for_refusal(peer)
            for _ in range(8):
                await wait_for_refusal(node)


async def test_malformed_counts_are_ignored(login: Dial) -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=cluster_config() + accounts("max_connections: 1")) as server,
        system_client(server) as system,
    ):
        for body in (b"", b"[", b'{"acc":"A","conns":5}', b'{"server":{"id":"a b"},"acc":"A","conns":5}'):
            await system.client.publish("$SYS.SERVER.ACCOUNT.A.CONNS", body)
        await system.request("$SYS.REQ.SERVER.ID.IDZ")
        await login(server, **APP)
