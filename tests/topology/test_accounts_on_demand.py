"""No client notices that a cluster loads its account on demand."""

from __future__ import annotations

import json

import pytest
import trio

from tests.kit import jwts
from tests.kit.account_server import account_server
from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.monitoring import get
from tests.topology.layouts import UNLIMITED_JETSTREAM, Operator

NODES = ("n1", "n2", "n3")
NOT_ENABLED_FOR_ACCOUNT = 10039


@pytest.fixture
async def accounts():
    async with account_server() as server:
        yield server


def login(account):
    return {
        "jwt": jwts.user_jwt(jwts.Issuer("user"), account, bearer_token=True),
        "headers": True,
        "no_responders": True,
    }


async def start_cluster(fleet, accounts, operator, *, more=""):
    """Start three JetStream nodes and the server `plain`, all with a URL resolver."""
    accounts.put(operator.system, jwts.account_jwt(operator.system, operator.key))
    accounts.put(operator.app, operator.app_jwt)
    trust = f'operator: "{jwts.operator_jwt(operator.key, system_account=operator.system.public)}"'
    resolver = f"resolver: URL({accounts.url})"
    routes = fleet.addresses(*NODES, "plain")
    urls = json.dumps([f"nats://{routes[name]}" for name in NODES])
    for name, listen in routes.items():
        config = f'{trust}\n{resolver}\ncluster {{ name: C, listen: "{listen}", routes: {urls}, {more} }}\n'
        fleet.start(name, config + fleet.jetstream(name) * (name in NODES), monitoring=True)
    await wait_until_healthy(fleet, routes_per_peer=5 if more else 4)


async def wait_until_healthy(fleet, *, routes_per_peer=4):
    for server in fleet.servers.values():
        await trio.to_thread.run_sync(server.wait_ready)

        async def is_healthy(server=server):
            is_meshed = (await get(server, "/varz")).json()["routes"] == len(NODES) * routes_per_peer
            return is_meshed and (await get(server, "/healthz")).status == 200

        await eventually(is_healthy, within_s=60)


async def test_first_api_request_of_an_account_is_answered_on_every_server(accounts, fleet):
    operator = Operator(fleet.folder)
    await start_cluster(fleet, accounts, operator)
    for server in fleet.servers.values():
        for limits in ({}, UNLIMITED_JETSTREAM) * 3:
            account = jwts.Issuer("account")
            accounts.put(account, jwts.account_jwt(account, operator.key, limits=limits))
            async with connected_client(server, **login(account)) as client:
                answer = await (await JetStreamClient(client).open()).api_unchecked(
                    "STREAM.CREATE.S", name="S", num_replicas=3
                )
            assert answer.get("error", {}).get("err_code") == (None if limits else NOT_ENABLED_FOR_ACCOUNT)


async def test_restarted_node_is_unhealthy_until_it_has_fetched_the_accounts_of_its_streams(accounts, fleet):
    operator = Operator(fleet.folder)
    await start_cluster(fleet, accounts, operator)
    async with connected_client(fleet["n1"], **login(operator.app)) as client:
        js = await JetStreamClient(client).open()
        await js.create_stream("S", num_replicas=3)
        await js.wait_for_stream_interest("S.a")
        await js.publish("S.a")
    accounts.remove(operator.app)
    for step in (fleet.kill, fleet.restart):
        for name in NODES:
            step(name)
    await trio.to_thread.run_sync(fleet.servers["n1"].wait_ready)

    async def names_the_stream():
        return "> S' is not current: the resolver has not" in (await get(fleet["n1"], "/healthz")).json().get(
            "error", ""
        )

    await eventually(names_the_stream, within_s=60)
    accounts.put(operator.app, operator.app_jwt)
    await wait_until_healthy(fleet)
    for name in NODES:

        async def has_the_message(name=name):
            return (await get(fleet[name], "/jsz")).json()["messages"] == 1

        await eventually(has_the_message, within_s=30)


async def test_account_with_a_dedicated_route_is_loaded_everywhere(accounts, fleet):
    operator = Operator(fleet.folder)
    await start_cluster(fleet, accounts, operator, more=f"accounts: [{operator.app.public}]")
    async with (
        connected_client(fleet["n1"], **login(operator.app)) as one,
        connected_client(fleet["plain"], **login(operator.app)) as other,
    ):
        await wait_for_delivery(one, other, "news")
