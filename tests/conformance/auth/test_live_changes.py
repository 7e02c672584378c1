"""A changed account applies to the clients, WebSocket clients and leafnodes that are already connected."""

from __future__ import annotations

import json
import signal
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.account_server import account_server
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, resolver_preload_config
from tests.kit.leafnode_peer import LeafPeer, leaf_peer
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.system_client import SystemClient
from tests.kit.tenants import (
    OPERATOR,
    SYSTEM,
    SYSTEM_JWT,
    TOO_MANY_CONNECTIONS,
    TRUST,
    USER,
    credentials,
    full_resolver,
    is_admitted,
    log_in,
    log_in_to_jetstream,
    log_in_to_system,
    memory_resolver,
    push,
)
from tests.kit.websocket_client import websocket_client

LISTENERS = 'websocket { listen: "127.0.0.1:-1", no_tls: true }\nleafnodes { listen: "127.0.0.1:-1" }\n'
FULL_RESOLVER = full_resolver({}) + LISTENERS + 'jetstream { store_dir: "$FOLDER/js" }\n'
SIGNING = Issuer("account")
JETSTREAM = {"disk_storage": -1, "mem_storage": -1, "streams": -1, "consumer": -1}


class Tenant:
    """A new account on a running server."""

    def __init__(self, server: Server, system: SystemClient, stack: AsyncExitStack) -> None:
        self.server, self.system, self.stack = server, system, stack
        self.account = Issuer("account")

    async def push(self, **claims: Any) -> None:
        await push(self.system, self.account, **claims)

    async def dial(self, transport: str = "tcp") -> RawClient:
        opener = websocket_client if transport == "websocket" else raw_client
        return await self.stack.enter_async_context(opener(self.server))

    async def client(self, transport: str = "tcp", **claims: Any) -> RawClient:
        return await log_in(await self.dial(transport), self.account, **claims)

    async def leafnode(self, name: str, issuer: Issuer | None = None, **claims: Any) -> LeafPeer:
        leaf = await self.stack.enter_async_context(leaf_peer(self.server))
        await leaf.join(name, server_id=name, **credentials(leaf.info["nonce"], issuer or self.account, **claims))
        return leaf

    async def close_reasons(self, count: int) -> list[str]:
        """Return the reasons of the account's closed connections, once there are that many."""

        async def listed() -> list[str]:
            page = await self.system.request("$SYS.REQ.SERVER.ID.CONNZ", b'{"state":1,"auth":true}')
            rows = [row for row in page["data"]["connections"] if row.get("account") == self.account.public]
            return [row["reason"] for row in rows] if len(rows) >= count else []

        return await eventually(listed)


async def errors_until_closed(leaf: LeafPeer) -> list[str]:
    return [line.decode().strip()[6:-1] for line in await leaf.read_until_closed() if line.startswith(b"-ERR")]


@pytest.fixture
async def tenant(shared_server: StartServer, dial: Dial) -> AsyncIterator[Tenant]:
    server = shared_server(FULL_RESOLVER)
    async with AsyncExitStack() as stack:
        instance = Tenant(server, await log_in_to_system(await dial(server)), stack)
        await instance.push()
        yield instance


async def test_lower_connection_limit_closes_the_newest(tenant: Tenant) -> None:
    oldest, *newer = [await tenant.client(transport) for transport in ("tcp", "websocket", "tcp")]
    await tenant.push(limits={"conn": 1})
    for client in newer:
        await client.expect_err_and_close(TOO_MANY_CONNECTIONS)
    await oldest.ping_pong()
    assert await tenant.close_reasons(2) == ["Maximum Account Connections Exceeded"] * 2


async def test_connection_limit_of_zero_closes_and_refuses_everyone(tenant: Tenant) -> None:
    client, leaf = await tenant.client(), await tenant.leafnode("edge")
    await tenant.push(limits={"conn": 0})
    await client.expect_err_and_close(TOO_MANY_CONNECTIONS)
    assert await errors_until_closed(leaf) == [TOO_MANY_CONNECTIONS]
    late = await tenant.dial()
    assert not await is_admitted(late, **credentials(late.info["nonce"], tenant.account))
    await tenant.push()
    await tenant.client()


async def test_local_leafnode_takes_a_connection(tenant: Tenant) -> None:
    """The leafnode is also the first to need the account, so the resolver has to load it."""
    await tenant.push(limits={"conn": 1})
    await tenant.leafnode("edge")
    client = await tenant.dial()
    assert not await is_admitted(client, **credentials(client.info["nonce"], tenant.account))


@pytest.mark.parametrize("transport", ["tcp", "websocket"])
async def test_subscription_and_payload_limits(tenant: Tenant, transport: str) -> None:
    idle, busy = await tenant.client(transport), await tenant.client(transport)
    for sid in "123":
        await busy.subscribe(f"busy.{sid}", sid=sid)
    await tenant.push(limits={"subs": 1, "payload": 4})
    await busy.expect_err_and_close("maximum subscriptions exceeded")
    await idle.send(b"SUB a 1\r\nSUB b 2\r\n")
    await idle.expect_err("maximum subscriptions exceeded")
    await idle.send(b"PUB c 5\r\nhello\r\n")
    await idle.expect_err_and_close("Maximum Payload Violation")


async def test_leafnode_stays_connected_under_a_new_payload_limit(tenant: Tenant) -> None:
    leaf, subscriber = await tenant.leafnode("edge"), await tenant.client()
    await subscriber.subscribe("a")
    await tenant.push(limits={"payload": 4})
    await leaf.send(b"LMSG a 4\r\nfits\r\n")
    assert (await subscriber.expect_message()).payload == b"fits"
    await leaf.send(b"LMSG a 5\r\nlarge\r\n")
    assert await errors_until_closed(leaf) == ["Maximum Payload Violation"]


@pytest.mark.parametrize("transport", ["tcp", "websocket"])
async def test_default_permissions_remove_subscriptions(tenant: Tenant, transport: str) -> None:
    inheriting, own = await tenant.client(transport), await tenant.client(transport, sub={"allow": [">"]})
    for client in (inheriting, own):
        await client.subscribe("secret", sid="7")
    await tenant.push(default_permissions={"sub": {"deny": ["secret"]}})
    await inheriting.expect_err('Permissions Violation for Subscription to "secret" (sid "7")')
    await own.send(b"PUB secret 0\r\n\r\n")
    await own.expect_message()
    await inheriting.ping_pong()


@pytest.mark.parametrize("revoked", [USER.public, "*"], ids=["by key", "all"])
async def test_revocation(tenant: Tenant, revoked: str) -> None:
    clients, leaf = [await tenant.client(), await tenant.client("websocket")], await tenant.leafnode("edge")
    await tenant.push(revocations={revoked: int(time.time())})
    for client in clients:
        await client.expect_err_and_close("User Authentication Revoked")
    assert await errors_until_closed(leaf) == ["User Authentication Revoked"]
    assert await tenant.close_reasons(3) == ["Credentials Revoked"] * 3


async def test_disallow_bearer(tenant: Tenant) -> None:
    bearer, signing = await tenant.client("websocket", bearer_token=True), await tenant.client()
    leaf = await tenant.leafnode("edge", bearer_token=True)
    await tenant.push(limits={"disallow_bearer": True})
    await bearer.expect_err_and_close("Authorization Violation")
    assert await errors_until_closed(leaf) == ["Authorization Violation"]
    await signing.ping_pong()


def scoped(subject: str) -> dict[str, Any]:
    template = {"pub": {"allow": [subject]}, "sub": {}, "subs": -1, "data": -1, "payload": -1}
    return {"kind": "user_scope", "key": SIGNING.public, "role": "r", "template": template}


@pytest.mark.parametrize(
    ("key", "keys_after", "limits"),
    [(SIGNING.public, [], {}), (scoped("a"), [scoped("b")], {"subs": 0, "data": 0, "payload": 0})],
    ids=["removed", "scope changed"],
)
async def test_changed_signing_key_closes_its_users(
    tenant: Tenant, key: Any, keys_after: list[Any], limits: dict[str, int]
) -> None:
    await tenant.push(signing_keys=[key])
    claims = {"issuer_account": tenant.account.public, **limits}
    clients = [await log_in(await tenant.dial(transport), SIGNING, **claims) for transport in ("tcp", "websocket")]
    leaf, other = await tenant.leafnode("edge", SIGNING, **claims), await tenant.client()
    await tenant.push(signing_keys=[key, Issuer("account").public])
    await clients[0].ping_pong()
    await tenant.push(signing_keys=keys_after)
    for client in clients:
        await client.expect_closed()
    assert await errors_until_closed(leaf) == []
    assert await tenant.close_reasons(3) == ["Authentication Failure"] * 3
    await other.ping_pong()


async def test_pushed_expiry(tenant: Tenant) -> None:
    clients, leaf = [await tenant.client(), await tenant.client("websocket")], await tenant.leafnode("edge")
    await tenant.push(exp=int(time.time()) + 1)
    for client in clients:
        await client.expect_err_and_close("Account Authentication Expired")
    assert await errors_until_closed(leaf) == ["Account Authentication Expired"]
    assert await tenant.close_reasons(3) == ["Authentication Expired"] * 3


async def test_health_of_an_expired_account(tenant: Tenant) -> None:
    await tenant.push(limits=JETSTREAM)
    await (await log_in_to_jetstream(await tenant.dial(), tenant.account)).create_stream("S")
    account = {"account": tenant.account.public}

    async def has_statuses(*expected: int) -> bool:
        bodies = [json.dumps(options).encode() for options in ({}, account, account | {"stream": "S"})]
        pages = [(await tenant.system.request("$SYS.REQ.SERVER.ID.HEALTHZ", body))["data"] for body in bodies]
        assert all(page["status"] == "ok" or page["error"].endswith("is expired") for page in pages), pages
        return tuple(page["status_code"] for page in pages) == expected

    await eventually(lambda: has_statuses(200, 200, 200))
    await tenant.push(limits=JETSTREAM, exp=int(time.time()) + 1)
    await eventually(lambda: has_statuses(200, 503, 503))
    await tenant.push(limits=JETSTREAM)
    await eventually(lambda: has_statuses(200, 200, 200))


async def test_jetstream_is_enabled_limited_and_disabled(tenant: Tenant) -> None:
    js = await log_in_to_jetstream(await tenant.dial(), tenant.account)
    await js.expect_api_error("INFO", 10039)
    await tenant.push(limits=JETSTREAM)
    await js.create_stream("S")
    assert (await js.publish("S.a", bytes(600)))["seq"] == 1

    await tenant.push(limits=JETSTREAM | {"disk_storage": 1000, "streams": 1})
    assert (await js.publish("S.a", bytes(600)))["error"]["err_code"] == 10002
    await js.expect_api_error("STREAM.CREATE.T", 10027, name="T")

    await tenant.push()
    await js.expect_api_error("INFO", 10039)

    async def has_no_responder() -> bool:
        return (await js.request("S.a", b"x")).header.startswith(b"NATS/1.0 503")

    await eventually(has_no_responder)

    await tenant.push(limits=JETSTREAM)
    await js.wait_for_stream_interest("S.a")
    assert (await js.api("STREAM.MSG.GET.S", seq=1))["message"]["subject"] == "S.a"
    assert "error" not in await js.publish("S.a", bytes(600))


@pytest.mark.parametrize("resolver", ["memory", "cache", "url"])
async def test_other_resolvers_apply_a_push(server_kind: ServerKind, dial: Dial, resolver: str) -> None:
    account = Issuer("account")
    tokens = {SYSTEM: SYSTEM_JWT, account: account_jwt(account, OPERATOR)}
    async with account_server() as web:
        for issuer, token in tokens.items():
            web.put(issuer, token)
        config = {
            "memory": memory_resolver(tokens),
            "cache": f'{TRUST}resolver {{ type: cache, dir: "$FOLDER/jwt" }}\n{resolver_preload_config(tokens)}',
            "url": f"{TRUST}resolver: URL({web.url})\n",
        }[resolver]
        async with running_server(server_kind, config=config) as server:
            older, newer = await log_in(await dial(server), account), await log_in(await dial(server), account)
            await push(await log_in_to_system(await dial(server)), account, limits={"conn": 1})
            await newer.expect_err_and_close(TOO_MANY_CONNECTIONS)
            await older.ping_pong()


async def test_reload_lowers_the_limits_of_a_configured_account(login: Dial) -> None:
    """nats-server closes arbitrary clients here, and no leafnodes until another server reports a count."""
    config = LISTENERS + "accounts { A { users: [{user: a, password: a}], limits { %s } } }"
    user = {"user": "a", "pass": "a"}
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=config % ""))
        leaves = [await stack.enter_async_context(leaf_peer(server)) for _ in range(2)]
        for number, leaf in enumerate(leaves):
            await leaf.join(f"edge{number}", server_id=f"E{number}", **user)
        older, newer = await login(server, **user), await login(server, **user)
        server.write_config(config % "max_connections: 2, max_leafnodes: 1")
        server.signal(signal.SIGHUP)
        await newer.expect_err_and_close(TOO_MANY_CONNECTIONS)
        assert await errors_until_closed(leaves[1]) == [TOO_MANY_CONNECTIONS]
        await older.ping_pong()
        await leaves[0].read_until_pong()
