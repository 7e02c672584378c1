"""Routers, nodes and clusters share one rate and one count of a user's connections."""

from __future__ import annotations

import os
import signal
import time

import pytest

from tests.cluster.auth.test_connection_limits import (
    APP,
    OURS,
    expect_limit_error,
    linked_pair,
    links,
    wait_for_admission,
)
from tests.kit.clusters import cluster_config, clustered_pair, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.rate_limits import assert_slowed, numbered, receive_in_order
from tests.kit.servers import ServerKind, running_server
from tests.kit.tenants import OPERATOR, TOO_MANY_CONNECTIONS, credentials, is_admitted, log_in, memory_resolver

OTHER = {"user": "b", "pass": "b"}
RATE, SECONDS = 600, 4
SHARED_S_MIN = 0.7 * SECONDS
"""Two routers that did not share the rate would need half the time. The rest allows for late reports."""


def accounts(limits: str = "", user_limits: str = "") -> str:
    return f"""
    accounts {{
        A {{
            users: [{{user: a, password: a, limits {{ {user_limits} }} }}, {{user: b, password: b}}]
            limits {{ {limits} }}
        }}
        SYS {{ users: [{{user: sys, password: sys}}] }}
    }}
    system_account: SYS
    """


async def assert_rate_is_shared(publishers, subscriber):
    started, count = time.monotonic(), RATE * SECONDS // len(publishers)
    for number, publisher in enumerate(publishers):
        await publisher.send(numbered(f"data.{number}", count))
    assert await receive_in_order(subscriber, count * len(publishers)) - started >= SHARED_S_MIN


@pytest.mark.parametrize(
    ("link", "config"),
    [("route", accounts(f"max_msgs_per_sec: {RATE}")), ("gateway", accounts("", f"max_msgs_per_sec: {RATE}"))],
    ids=["route", "gateway"],
)
async def test_servers_share_a_rate(link, config, login):
    async with linked_pair(OURS, link, config) as servers:
        subscriber, publishers = await login(servers[0], **OTHER), [await login(server, **APP) for server in servers]
        await subscriber.subscribe("data.*")
        await wait_for_delivery(publishers[1], await login(servers[0], **OTHER), "probe")
        await assert_rate_is_shared(publishers, subscriber)


async def test_routers_of_two_nodes_share_a_rate(login):
    async with linked_pair(OURS, "route", "fleet { routers: 2 }" + accounts(f"max_msgs_per_sec: {RATE}")) as servers:
        subscriber = await login(servers[0], **OTHER)
        await subscriber.subscribe("data.*")
        publishers = []
        for server in servers:
            by_router = {}
            while len(by_router) < 2:
                client = await login(server, **APP)
                by_router[client.info["client_id"] // 10**12] = client
            publishers += by_router.values()
        for number, publisher in enumerate(publishers):
            await wait_for_delivery(publisher, subscriber, f"probe.{number}")
        await assert_rate_is_shared(publishers, subscriber)


async def test_router_without_a_system_account_warns_and_limits_by_itself(login):
    config = accounts("max_msgs_per_sec: 400").replace("system_account: SYS", "no_system_account: true")
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        publisher, subscriber = await login(server, **APP), await login(server, **OTHER)
        await subscriber.subscribe("data")
        await assert_slowed(publisher, subscriber, per_s=400)
        await eventually(lambda: "apply to each router separately" in server.log_text())


@pytest.mark.mixed
async def test_tags_apply_beside_a_nats_server_that_ignores_them(dial):
    account = Issuer("account")
    tags = ["natsfleet:max-msgs-per-sec:400", "natsfleet:user-max-connections:1"]
    config = memory_resolver({account: account_jwt(account, OPERATOR, tags=tags)})
    async with (
        running_server(ServerKind.NATS_SERVER, config=cluster_config() + config) as peer,
        running_server(ServerKind.NATSFLEET, config=cluster_config(routes=(peer.port("cluster"),)) + config) as node,
    ):
        subscriber, probe, publisher = [await log_in(await dial(server), account) for server in (peer, peer, node)]
        await subscriber.subscribe("data")
        await wait_for_delivery(publisher, probe, "probe")
        await assert_slowed(publisher, subscriber, per_s=400)


async def expect_refusal(client):
    """A router that has not yet heard of the other connections admits the client and then closes it."""
    if await is_admitted(client, **APP):
        await expect_limit_error(client)


@links
async def test_connections_of_a_user_count_on_every_server(link, login, dial):
    async with linked_pair(OURS, link, accounts("", "max_connections: 2")) as (first, second):
        leaving, staying = await login(first, **APP), await login(first, **APP)
        assert not await is_admitted(await dial(first), **APP)
        await eventually(lambda: 'maximum user active connections exceeded - User "a" may have 2' in first.log_text())
        await staying.connect(**APP)
        await expect_refusal(await dial(second))
        await login(second, **OTHER)
        await leaving.aclose()
        moved = await wait_for_admission(second, dial)
        await expect_refusal(await dial(first))
        await staying.ping_pong()
        await moved.ping_pong()


async def test_newest_connection_of_a_user_closes_when_a_silent_server_returns(login, dial):
    async with linked_pair(OURS, "route", accounts("per_user { max_connections: 1 }")) as (first, second):
        older = await login(second, **APP)
        await expect_refusal(await dial(first))
        router = second.role_pid("nf-router")
        os.kill(router, signal.SIGSTOP)
        try:
            newer = await wait_for_admission(first, dial)
        finally:
            os.kill(router, signal.SIGCONT)
        await expect_limit_error(newer)
        await older.ping_pong()


async def test_first_limit_by_reload_closes_the_newest_connections_of_a_user(login):
    config = 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with linked_pair(OURS, "route", config + accounts()) as servers:
        clients = [await login(server, **APP) for server in (*servers, *servers)]
        async with leaf_peer(servers[0]) as newest:
            await newest.join("edge", server_id="E", **APP)
            for server in servers:
                limited = server.config_path.read_text().replace("limits {  } }", "limits { max_connections: 2 } }")
                server.config_path.write_text(limited)
                server.signal(signal.SIGHUP)
            assert f"-ERR '{TOO_MANY_CONNECTIONS}'".encode() in await newest.read_until_closed()
        for client in clients[2:]:
            await expect_limit_error(client)
        for client in clients[:2]:
            await client.ping_pong()


async def test_first_login_with_a_user_tag_is_closed_once_the_other_connections_are_known(dial):
    account, tags = Issuer("account"), ["natsfleet:max-connections:1"]
    config = memory_resolver({account: account_jwt(account, OPERATOR)})
    async with clustered_pair(OURS, config=config) as (first, second):
        older, newer = await log_in(await dial(first), account, tags=tags), await dial(second)
        if await is_admitted(newer, **credentials(newer.info["nonce"], account, tags=tags)):
            await expect_limit_error(newer)
        await older.ping_pong()
