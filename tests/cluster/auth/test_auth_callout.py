"""Auth callout with the service on another server or router, and where natsfleet differs from nats-server."""

from __future__ import annotations

import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from natsfleet.router.startup import CIDS_PER_ROUTER
from tests.conftest import Dial
from tests.kit.auth_callout import (
    AUTH_ERROR_SUBJECT,
    AUTH_SUBJECT,
    ISSUER,
    SERVICE_LOGIN,
    VIOLATION,
    XKEY,
    CalloutService,
    OperatorCallout,
    callout_config,
    next_error,
    user_info,
)
from tests.kit.clusters import PAIRS, clustered_pair, pair_name, wait_for_delivery
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, user_jwt
from tests.kit.leafnode_peer import leaf_peer, leaf_port
from tests.kit.monitoring import get
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.superclusters import supercluster
from tests.kit.system_client import SystemClient, system_client

OURS = ServerKind.NATSFLEET
SEALED = callout_config(callout=f"xkey: {XKEY.public}")
Kinds = tuple[ServerKind, ServerKind]


async def check_remote_service(*, serving: Server, asking: Server, dial: Dial, login: Dial) -> None:
    """Log in on one server with the service on another. The first request must succeed."""
    service = await CalloutService(await login(serving, **SERVICE_LOGIN)).open()
    probe = await login(asking, **SERVICE_LOGIN)
    await wait_for_delivery(probe, service.client, "probe")
    await wait_for_delivery(service.client, probe, "probe.back")  # a gateway has one connection per direction
    for _ in range(2):
        client = await dial(asking)
        request = await service.start_login(client, user="alice")
        assert request.claims["iss"] == client.info["server_id"]
        await service.reply(request, request.seal(request.admit()))
        assert (await user_info(client))["account"] == "APP"


@asynccontextmanager
async def joined(link: str, kinds: Kinds) -> AsyncIterator[tuple[Server, Server]]:
    """Run two servers. With a leafnode link, the second is the leafnode."""
    if link == "route":
        async with clustered_pair(kinds, config=SEALED) as pair:
            yield pair
        return
    leafnodes = 'leafnodes { listen: "127.0.0.1:-1", authorization { user: edge, password: edge, account: AUTH } }'
    async with running_server(
        kinds[0], config=SEALED + (gateway_config() if link == "gateway" else leafnodes)
    ) as first:
        if link == "gateway":
            joining = gateway_config(name="GB", remotes={"GA": await gateway_port(first)})
        else:
            joining = (
                f'leafnodes {{ remotes: [{{url: "nats://edge:edge@127.0.0.1:{leaf_port(first)}", account: AUTH}}] }}'
            )
        async with running_server(kinds[1], config=SEALED + joining) as second:
            yield first, second


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
@pytest.mark.parametrize("link", ["route", "gateway", "leafnode"])
async def test_service_on_another_server(link: str, kinds: Kinds, dial: Dial, login: Dial) -> None:
    async with joined(link, kinds) as (first, second):
        await check_remote_service(serving=first, asking=second, dial=dial, login=login)


@pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
async def test_service_on_a_leafnode(kinds: Kinds, dial: Dial, login: Dial) -> None:
    async with joined("leafnode", kinds) as (hub, leaf):
        await check_remote_service(serving=leaf, asking=hub, dial=dial, login=login)


async def test_first_reply_returns_through_another_gateway(dial: Dial) -> None:
    more = f"authorization {{ timeout: 30, auth_callout {{ issuer: {ISSUER.public}, account: X, auth_users: [x] }} }}"
    async with supercluster((OURS, OURS), more=more) as (serving, asking):
        for node in serving:
            service = await CalloutService(node.client).open()
            for other in asking:
                await wait_for_delivery(other.client, service.client, "probe")
                await service.admit(await dial(other.server), top={"aud": "Y"})
            await node.client.send(b"UNSUB 1\r\n")


async def test_every_router_signs_as_the_node(dial: Dial, login: Dial) -> None:
    async with running_server(OURS, config=SEALED + "fleet { routers: 3 }") as server:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        routers: set[int] = set()
        while len(routers) < 3:
            probe, client = await login(server, **SERVICE_LOGIN), await dial(server)
            router = client.info["client_id"] // CIDS_PER_ROUTER
            if router != probe.info["client_id"] // CIDS_PER_ROUTER:
                continue
            await wait_for_delivery(probe, service.client, "probe")
            request = await service.start_login(client, user="alice")
            identity = (request.claims["iss"], request.nats["server_id"]["xkey"])
            assert identity == (client.info["server_id"], client.info["xkey"])
            await service.reply(request, request.seal(request.admit()))
            await client.ping_pong()
            routers.add(router)


@pytest.mark.parametrize("separate", [False, True], ids=["three routers", "separate roles"])
async def test_accounts_are_loaded_on_demand_and_expire(fleet: Deployment, dial: Dial, separate: bool) -> None:
    setup = OperatorCallout()
    config = setup.config(resolver=f'{{ type: full, dir: "{fleet.folder}/jwt" }}', preload=False)
    if separate:
        fleet.start_roles(("router", "resolver"), config)
    else:
        fleet.start("router", config + "fleet { routers: 3 }")
    server = fleet["router"]

    async def push(jwt: str) -> None:
        system = await SystemClient(await setup.connect(await dial(server), setup.system)).open()
        assert (await system.request_with_retry("$SYS.REQ.CLAIMS.UPDATE", jwt.encode()))["data"]["code"] == 200

    await push(setup.accounts[setup.auth])
    await push(setup.accounts[setup.app])
    service = await CalloutService(await setup.connect(await dial(server), setup.auth)).open()
    probe, client = await dial(server), await dial(server)
    while probe.info["client_id"] // CIDS_PER_ROUTER != client.info["client_id"] // CIDS_PER_ROUTER:
        probe = await dial(server)
    await wait_for_delivery(await setup.connect(probe, setup.auth), service.client, "probe")
    request = await service.start_login(client, jwt=setup.sentinel)
    await service.reply(request, request.response(setup.auth, jwt=request.user_jwt(setup.app)))
    assert (await user_info(client))["account"] == setup.app.public
    await push(setup.app_jwt(exp=int(time.time()) + 4))
    await client.expect_err_and_close("Account Authentication Expired")


async def test_reload_keeps_users_until_their_account_is_removed(dial: Dial, login: Dial) -> None:
    leafnodes = 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with running_server(OURS, config=callout_config(accounts="A {}, B {}") + leafnodes) as server:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        kept = await service.admit(await dial(server), top={"aud": "A", "name": "bob"}, pub={"deny": ["no"]})
        removed = await service.admit(await dial(server), top={"aud": "B"})
        await kept.subscribe("news")
        async with leaf_peer(server) as leaf:
            await leaf.send_connect(user="edge")
            request = await service.next_request()
            await service.reply(request, request.admit(top={"aud": "B"}))
            await leaf.read_until_pong()
            server.write_config(callout_config(accounts="A { limits { max_payload: 900 } }") + leafnodes)
            server.signal(signal.SIGHUP)
            await removed.expect_err_and_close(VIOLATION)
            await eventually(lambda: "Leafnode connection closed: Authentication Failure" in server.log_text())
        await kept.send(b"PUB news 2\r\nhi\r\nPUB no 0\r\n\r\n")
        await kept.expect(b"MSG news 1 2\r\nhi\r\n")
        await kept.expect_err('Permissions Violation for Publish to "no"')
        assert (await user_info(kept))["user"] == "bob"
        await kept.send(b"PUB news 901\r\n")
        await kept.expect_err_and_close("Maximum Payload Violation")
        await service.client.ping_pong()  # it was not asked again


async def test_unrelated_reload_keeps_a_leafnode(login: Dial) -> None:
    config = callout_config() + 'leafnodes { listen: "127.0.0.1:-1" }\n'
    async with running_server(OURS, config=config) as server, leaf_peer(server) as leaf:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        await leaf.send_connect(user="edge")
        request = await service.next_request()
        await service.reply(request, request.admit())
        await leaf.read_until_pong()
        server.write_config(config + "ping_max: 5")
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        await service.client.ping_pong()
        await leaf.read_until_pong()


async def test_every_restriction_in_the_reply_applies(dial: Dial, login: Dial) -> None:
    async with running_server(OURS, config=callout_config()) as server:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        for claims in ({"src": ["192.0.2.0/24"]}, {"allowed_connection_types": ["WEBSOCKET"]}):
            refused = await dial(server)
            request = await service.start_login(refused)
            await service.reply(request, request.admit(**claims))
            await refused.expect_err_and_close(VIOLATION)
        client = await service.admit(await dial(server), subs=1, payload=1, src=["127.0.0.0/8"])
        await client.send(b"SUB a 1\r\nSUB b 2\r\nPUB c 2\r\nhi\r\n")
        await client.expect_err("maximum subscriptions exceeded")
        await client.expect_err_and_close("Maximum Payload Violation")


async def test_callout_without_configured_users_is_not_bypassed(dial: Dial) -> None:
    config = f"authorization {{ timeout: 0.2, auth_callout {{ issuer: {ISSUER.public}, auth_users: [elsewhere] }} }}"
    async with running_server(OURS, config=config) as server:
        for first in (b"CONNECT {}\r\nPING\r\n", b"PING\r\n"):
            client = await dial(server)
            await client.send(first)
            await client.expect_err_and_close(VIOLATION)


async def test_credentials_and_user_jwt_are_not_reported(dial: Dial, login: Dial) -> None:
    config = callout_config() + "debug: true\ntrace_verbose: true"
    async with running_server(OURS, config=config, monitoring=True) as server, system_client(server) as system:
        await system.subscribe("$SYS.ACCOUNT.APP.CONNECT")
        service, client = await CalloutService(await login(server, **SERVICE_LOGIN)).open(), await dial(server)
        request = await service.start_login(client, user="alice", auth_token="the-token", **{"pass": "the-password"})
        jwt = request.user_jwt(bearer_token=True)
        response = request.response(jwt=jwt)
        await service.reply(request, response)
        await client.publish("last")
        await eventually(lambda: "PUB last" in server.log_text(), what="the trace")
        reported = (await system.next_message("CONNECT")).payload.decode() + str(
            (await get(server, "/connz?auth=1")).json()
        )
        for secret in ("the-token", "the-password", jwt, request.message.payload.decode(), response.decode()):
            assert secret not in server.log_text() + reported
        assert "alice" in reported


async def test_admitted_user_neither_reads_nor_answers_the_logins_of_others(dial: Dial, login: Dial) -> None:
    async with running_server(OURS, config=callout_config()) as server:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        neighbour = await service.admit(await dial(server), top={"aud": "AUTH"})
        await neighbour.send(f"SUB {AUTH_SUBJECT} 8\r\n".encode())
        await neighbour.expect_err(f'Permissions Violation for Subscription to "{AUTH_SUBJECT}"')
        await neighbour.subscribe(">")
        client = await dial(server)
        request = await service.start_login(client, user="bob", **{"pass": "secret"})
        await neighbour.send(f"PUB {request.message.reply} 0\r\n\r\n".encode())
        await neighbour.expect_err(f'Permissions Violation for Publish to "{request.message.reply}"')
        await service.reply(request, request.admit())
        await client.ping_pong()
        await service.client.publish("marker")
        assert (await neighbour.expect_message()).subject == "marker"


async def test_account_updates_open_the_logins_to_no_user(dial: Dial) -> None:
    setup = OperatorCallout()
    config = setup.config(resolver='{ type: full, dir: "$FOLDER/jwt" }', preload=False)
    async with running_server(OURS, config=config) as server:
        system = await SystemClient(await setup.connect(await dial(server), setup.system)).open()

        async def push(**claims: object) -> None:
            jwt = account_jwt(setup.auth, setup.operator, **claims)
            assert (await system.request_with_retry("$SYS.REQ.CLAIMS.UPDATE", jwt.encode()))["data"]["code"] == 200

        await push()
        earlier = await (await dial(server)).connect(jwt=user_jwt(Issuer("user"), setup.auth, bearer_token=True))
        await earlier.subscribe(">")
        callout = {"auth_users": [setup.service_user.public]}
        await push(authorization=callout)
        service = await CalloutService(await setup.connect(await dial(server), setup.auth)).open()
        admitted = await dial(server)
        request = await service.start_login(admitted, jwt=setup.sentinel)
        await service.reply(request, request.response(setup.auth, jwt=request.user_jwt(setup.auth)))
        await admitted.subscribe(">")

        await push(authorization=callout, default_permissions={"pub": {"deny": ["other"]}})
        await service.start_login(await dial(server), jwt=setup.sentinel)
        await service.client.publish("marker")
        for client in (earlier, admitted):
            assert (await client.expect_message()).subject == "marker"


async def test_no_stream_stores_a_login(dial: Dial, login: Dial) -> None:
    config = callout_config().replace("AUTH { users", "AUTH { jetstream: enabled, users")
    async with running_server(OURS, config=config + 'jetstream { store_dir: "$FOLDER/js" }') as server:
        service = await CalloutService(await login(server, **SERVICE_LOGIN)).open()
        neighbour = await JetStreamClient(await service.admit(await dial(server), top={"aud": "AUTH"})).open()
        await neighbour.api("STREAM.CREATE.ALL", name="ALL", subjects=["*.REQ.USER.AUTH"], no_ack=True)
        await service.admit(await dial(server))
        await neighbour.client.publish("marker.REQ.USER.AUTH")

        async def list_subjects() -> set[str]:
            info = await neighbour.api("STREAM.INFO.ALL", subjects_filter=">")
            return set(info["state"].get("subjects", ()))

        assert await eventually(list_subjects) == {"marker.REQ.USER.AUTH"}


async def test_first_reply_decides_and_gives_the_user_its_tags(dial: Dial, login: Dial) -> None:
    async with running_server(OURS, config=callout_config(), monitoring=True) as server:
        service, client = await CalloutService(await login(server, **SERVICE_LOGIN)).open(), await dial(server)
        request = await service.start_login(client)
        for reply in (request.admit(top={"name": "bob"}, tags=["team:red"]), request.response(error="no"), b""):
            await service.reply(request, reply)
        await service.client.ping_pong()
        await client.ping_pong()
        (row,) = (await get(server, f"/connz?auth=1&cid={client.info['client_id']}")).json()["connections"]
        assert (row["authorized_user"], row["tags"]) == ("bob", ["team:red"])


async def test_sealed_reply_needs_a_signer_of_the_callout_account_that_is_not_scoped(dial: Dial) -> None:
    setup = OperatorCallout(sealed=True)
    scoped, removed = Issuer("account"), Issuer("account")
    callout = {"auth_users": [setup.service_user.public], "allowed_accounts": [setup.app.public], "xkey": XKEY.public}
    keys = [setup.auth_key.public, {"kind": "user_scope", "key": scoped.public, "template": {}}]
    setup.accounts[setup.auth] = account_jwt(setup.auth, setup.operator, authorization=callout, signing_keys=keys)
    async with running_server(OURS, config=setup.config()) as server:
        service = await CalloutService(await setup.connect(await dial(server), setup.auth)).open()
        watcher = await setup.connect(await dial(server), setup.auth)
        await watcher.subscribe(AUTH_ERROR_SUBJECT)
        for signer, is_sealed in ((removed, True), (scoped, True), (scoped, False), (setup.auth_key, True)):
            client = await dial(server)
            request = await service.start_login(client, jwt=setup.sentinel)
            reply = request.response(signer, jwt=request.user_jwt(setup.app))
            await service.reply(request, request.seal(reply) if is_sealed else reply)
            if signer is setup.auth_key:
                assert (await user_info(client))["account"] == setup.app.public
            else:
                await client.expect_err_and_close(VIOLATION)
                assert (await next_error(watcher, client))["reason"] == "Auth callout signing key is unknown"


async def test_session_ends_with_its_sentinel_also_after_an_account_update(dial: Dial) -> None:
    setup = OperatorCallout()
    async with running_server(OURS, config=setup.config()) as server:
        system = await SystemClient(await setup.connect(await dial(server), setup.system)).open()
        service = await CalloutService(await setup.connect(await dial(server), setup.auth)).open()
        expiring = user_jwt(Issuer("user"), setup.auth, bearer_token=True, members={"exp": int(time.time()) + 4})
        ending, updated, lasting = [await dial(server) for _ in range(3)]
        logins = ((ending, expiring, setup.auth), (updated, expiring, setup.app), (lasting, setup.sentinel, setup.app))
        for client, sentinel, account in logins:
            request = await service.start_login(client, jwt=sentinel)
            await service.reply(request, request.response(setup.auth, jwt=request.user_jwt(account)))
            await client.ping_pong()
        update = setup.app_jwt(default_permissions={"pub": {"deny": ["other"]}})
        subject = f"$SYS.REQ.ACCOUNT.{setup.app.public}.CLAIMS.UPDATE"
        assert (await system.request_with_retry(subject, update.encode()))["data"]["code"] == 200
        for client in (ending, updated):
            await client.expect_err_and_close("User Authentication Expired")
        await lasting.ping_pong()
