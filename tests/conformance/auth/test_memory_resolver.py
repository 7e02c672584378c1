"""The memory resolver, whose accounts are in the configuration."""

from __future__ import annotations

import signal

from tests.conformance.auth.test_url_resolver import connect_as, send_request
from tests.conftest import Dial
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, running_server

OPERATOR, UNTRUSTED = Issuer("operator"), Issuer("operator")
SYSTEM, APP = Issuer("account"), Issuer("account")
TRUSTED = operator_config(OPERATOR, system_account=SYSTEM.public)
JWTS = {account: account_jwt(account, OPERATOR) for account in (SYSTEM, APP)}
CONFIG = TRUSTED + resolver_preload_config(JWTS)
UPDATE = f"$SYS.REQ.ACCOUNT.{APP.public}.CLAIMS.UPDATE"


async def connect_system(server: Server, dial: Dial) -> JetStreamClient:
    return await JetStreamClient(await connect_as(server, dial, SYSTEM)).open()


async def test_update_applies_until_the_next_reload(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        system, client = await connect_system(server, dial), await connect_as(server, dial, APP)
        revoking = account_jwt(APP, OPERATOR, revocations={"*": 1 << 40})
        updated = {"data": {"account": APP.public, "code": 200, "message": "jwt updated"}}
        assert await send_request(system, UPDATE, revoking) == updated
        await client.expect_err_and_close("User Authentication Revoked")

        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        client = await connect_as(server, dial, APP)
        assert await send_request(system, f"$SYS.ACCOUNT.{APP.public}.CLAIMS.UPDATE", revoking) == updated
        await client.expect_err_and_close("User Authentication Revoked")


async def test_only_configured_accounts_can_be_updated(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        system, client, other = (
            await connect_system(server, dial),
            await connect_as(server, dial, APP),
            Issuer("account"),
        )
        skipped = await send_request(system, UPDATE.replace(APP.public, other.public), account_jwt(other, OPERATOR))
        assert skipped == {"data": {"account": other.public, "code": 200, "message": "jwt update skipped"}}
        untrusted = await send_request(system, UPDATE, account_jwt(APP, UNTRUSTED, limits={"conn": 0}))
        assert untrusted["error"]["description"] == "jwt update resulted in error - account validation failed"
        await client.ping_pong()
        for name in (
            "CLAIMS.UPDATE",
            "CLAIMS.LIST",
            "CLAIMS.PACK",
            "CLAIMS.DELETE",
            f"ACCOUNT.{APP.public}.CLAIMS.LOOKUP",
        ):
            assert (await system.request(f"$SYS.REQ.{name}")).header.startswith(b"NATS/1.0 503")


async def test_reload_closes_clients_of_a_removed_account(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        client = await connect_as(server, dial, APP)
        server.write_config(TRUSTED + resolver_preload_config({SYSTEM: JWTS[SYSTEM]}))
        server.signal(signal.SIGHUP)
        await client.expect_err_and_close("Authorization Violation")
        system = await connect_system(server, dial)
        response = await send_request(system, UPDATE, account_jwt(APP, OPERATOR, name="again"))
        assert response["data"]["message"] == "jwt update skipped"


async def test_update_reaches_separately_started_roles(fleet: Deployment, dial: Dial) -> None:
    link = f'fleet {{ role_link {{ address: "127.0.0.1:{free_ports(1)[0]}", token: "0123456789abcdef" }} }}\n'
    fleet.start_roles(("router", "jetstream_node", "resolver"), CONFIG + link + fleet.jetstream("store"))
    await eventually(lambda: all("Server is ready" in role.log_text() for role in fleet.servers.values()), within_s=30)
    system = await connect_system(fleet["router"], dial)
    response = await send_request(system, UPDATE, account_jwt(APP, OPERATOR, limits={"disk_storage": 1 << 20}))
    assert response["data"]["message"] == "jwt updated"
    app = await JetStreamClient(await connect_as(fleet["router"], dial, APP)).open()

    async def has_jetstream() -> bool:
        response = await app.request("$JS.API.INFO")
        return bool(response.payload) and response.json().get("limits", {}).get("max_storage") == 1 << 20

    await eventually(has_jetstream, what="the new limit")
