"""Once a reload or a pushed JWT has succeeded, JetStream answers in its accounts through every router."""

from __future__ import annotations

import json
from typing import Any

import pytest
import trio

from natsfleet.router.startup import CIDS_PER_ROUTER
from tests.kit.jwts import Issuer, account_jwt
from tests.kit.raw_client import EXPECT_TIMEOUT_S, RawClient
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import system_client
from tests.kit.tenants import OPERATOR, credentials, full_resolver, log_in_to_system

ROUNDS = 4
ACCOUNTS_PER_RELOAD = 60
"""The subscriptions of this many accounts take long enough to lose a race with a client."""
JETSTREAM_LIMITS = {"mem_storage": -1, "disk_storage": -1, "streams": -1, "consumer": -1}


def format_node(routers: int) -> str:
    return (
        f'fleet {{ routers: {routers} }}\njetstream {{ store_dir: "$FOLDER/store" }}\nauthorization {{ timeout: 30 }}\n'
    )


def format_accounts(names: list[str], *, jetstream: str) -> str:
    lines = [f"{name} {{ jetstream: {jetstream}, users: [{{user: {name}, password: p}}] }}" for name in names]
    lines.append("SYS { users: [{user: sys, password: sys}] }")
    return "system_account: SYS\naccounts {\n" + "\n".join(lines) + "\n}\n"


async def dial_each_router(dial, server: Server, routers: int) -> list[RawClient]:
    """Return a connection to each router that has not logged in yet. The kernel picks the router."""
    clients: dict[int, RawClient] = {}
    with trio.fail_after(EXPECT_TIMEOUT_S):
        while len(clients) < routers:
            client = await dial(server)
            clients.setdefault(client.info["client_id"] // CIDS_PER_ROUTER % routers, client)
    return list(clients.values())


async def request_account_info(client: RawClient, login: dict[str, Any]) -> None:
    """Send the login and the request in one write, which is the earliest that a client can ask."""
    connect = json.dumps({"verbose": False, "headers": True, "no_responders": True, **login})
    inbox = f"_INBOX.{client.info['client_id']}"
    await client.send(f"CONNECT {connect}\r\nSUB {inbox} 1\r\nPUB $JS.API.INFO {inbox} 0\r\n\r\n".encode())


async def expect_account_info(client: RawClient) -> None:
    response = await client.expect_message()
    assert response.payload, response.header
    assert "error" not in response.json()


@pytest.mark.parametrize("routers", [1, 3])
async def test_jetstream_answers_in_accounts_that_a_reload_adds_or_enables(dial, routers):
    config = format_node(routers) + format_accounts([], jetstream="enabled")
    async with running_server(ServerKind.NATSFLEET, config=config) as server, system_client(server) as system:

        async def reload(names: list[str], *, jetstream: str) -> None:
            server.write_config(format_node(routers) + format_accounts(names, jetstream=jetstream))
            assert "error" not in await system.request("$SYS.REQ.SERVER.ID.RELOAD")

        for round_number in range(ROUNDS):
            names = [f"a{round_number}x{number}" for number in range(ACCOUNTS_PER_RELOAD)]
            if round_number == ROUNDS - 1:
                await reload(names, jetstream="disabled")
            clients = await dial_each_router(dial, server, routers)
            await reload(names, jetstream="enabled")
            for client in clients:
                await request_account_info(client, {"user": names[-1], "pass": "p"})
            for client in clients:
                await expect_account_info(client)


async def test_jetstream_answers_in_pushed_accounts(dial):
    routers = 3
    async with running_server(ServerKind.NATSFLEET, config=format_node(routers) + full_resolver({})) as server:
        system = await log_in_to_system(await dial(server))
        for _ in range(ROUNDS):
            accounts = [Issuer("account") for _ in range(ACCOUNTS_PER_RELOAD)]
            tokens = [account_jwt(account, OPERATOR, limits=JETSTREAM_LIMITS) for account in accounts]
            clients = await dial_each_router(dial, server, routers)
            logins = [credentials(client.info["nonce"], accounts[-1]) for client in clients]
            replies = [await system.send("$SYS.REQ.CLAIMS.UPDATE", token.encode()) for token in tokens]
            assert (await system.next_message(replies[-1])).json()["data"]["code"] == 200
            for client, login in zip(clients, logins, strict=True):
                await request_account_info(client, login)
            for client in clients:
                await expect_account_info(client)
