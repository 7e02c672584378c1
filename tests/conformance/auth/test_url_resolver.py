"""The URL resolver, which fetches account JWTs over HTTP."""

from __future__ import annotations

import signal
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.conftest import Dial
from tests.kit.account_server import PATH, AccountServer, account_server
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, expect_start_failure, running_server

OPERATOR, UNTRUSTED, SYSTEM, APP, USER = (
    Issuer(kind) for kind in ("operator", "operator", "account", "account", "user")
)


def config(web: AccountServer) -> str:
    return f'operator: "{operator_jwt(OPERATOR, system_account=SYSTEM.public)}"\nresolver: URL({web.url})\n'


@pytest.fixture
async def web() -> AsyncIterator[AccountServer]:
    """An account server that has the system account's JWT."""
    async with account_server() as server:
        server.put(SYSTEM, account_jwt(SYSTEM, OPERATOR, name="SYS"))
        yield server


async def connect_as(server: Server, dial: Dial, account: Issuer) -> RawClient:
    """Connect as a user of `account` and expect success."""
    client: RawClient = await dial(server)
    return await client.connect(
        jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]), headers=True, no_responders=True
    )


async def send_request(system: JetStreamClient, subject: str, body: str) -> dict[str, Any]:
    response: dict[str, Any] = (await system.request(subject, body.encode())).json()
    return {name: value for name, value in response.items() if name != "server"}


async def test_account_is_fetched_on_first_connect(server_kind: ServerKind, dial: Dial, web: AccountServer) -> None:
    async with running_server(server_kind, config=config(web)) as server:
        assert web.requested_paths[0] == PATH
        web.put(APP, account_jwt(APP, OPERATOR))
        for _ in range(3):
            await connect_as(server, dial, APP)
        assert web.requested_paths.count(PATH + APP.public) == 1


async def test_expired_account_is_refetched(server_kind: ServerKind, dial: Dial, web: AccountServer) -> None:
    async with running_server(server_kind, config=config(web)) as server:
        web.put(APP, account_jwt(APP, OPERATOR, exp=int(time.time()) + 4))
        client = await connect_as(server, dial, APP)
        await client.expect_err_and_close("Account Authentication Expired")
        web.put(APP, account_jwt(APP, OPERATOR))

        async def can_connect() -> bool:
            try:
                await connect_as(server, dial, APP)
            except AssertionError:
                return False
            return True

        await eventually(can_connect, what="a user of the account")


async def test_revocation_at_the_web_server_reaches_a_loaded_account(dial: Dial, web: AccountServer) -> None:
    """A reload starts the refresh that otherwise comes once a minute."""
    async with running_server(ServerKind.NATSFLEET, config=config(web)) as server:
        web.put(APP, account_jwt(APP, OPERATOR))
        client = await connect_as(server, dial, APP)
        web.put(APP, account_jwt(APP, OPERATOR, revocations={USER.public: int(time.time()) + 1}))
        server.signal(signal.SIGHUP)
        await client.expect_err_and_close("User Authentication Revoked")


async def test_exporting_account_is_fetched_once(dial: Dial, web: AccountServer) -> None:
    """This holds even with several imports from an account that does not exist."""
    missing = Issuer("account")
    subjects = [{"name": name, "subject": name, "account": missing.public, "type": "stream"} for name in "abc"]
    async with running_server(ServerKind.NATSFLEET, config=config(web)) as server:
        web.put(APP, account_jwt(APP, OPERATOR, imports=subjects))
        await connect_as(server, dial, APP)
        assert web.requested_paths.count(PATH + missing.public) == 1


async def test_unknown_and_untrusted_accounts_are_rejected(
    server_kind: ServerKind, dial: Dial, web: AccountServer
) -> None:
    async with running_server(server_kind, config=config(web)) as server:
        web.put(APP, account_jwt(APP, UNTRUSTED))
        for account in (APP, Issuer("account")):
            client: RawClient = await dial(server)
            await client.send_connect(jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]))
            await client.expect_err_and_close("Authorization Violation")


async def test_updates_apply_only_to_loaded_accounts(server_kind: ServerKind, dial: Dial, web: AccountServer) -> None:
    async with running_server(server_kind, config=config(web)) as server:
        web.put(APP, account_jwt(APP, OPERATOR))
        system = await JetStreamClient(await connect_as(server, dial, SYSTEM)).open()
        update, full = f"$SYS.REQ.ACCOUNT.{APP.public}.CLAIMS.UPDATE", account_jwt(APP, OPERATOR, limits={"conn": 0})
        skipped = await send_request(system, update, full)
        assert skipped == {"data": {"account": APP.public, "code": 200, "message": "jwt update skipped"}}
        await connect_as(server, dial, APP)
        assert (await send_request(system, update, full))["data"]["message"] == "jwt updated"
        client: RawClient = await dial(server)
        await client.send_connect(jwt=user_jwt(USER, APP), sig=USER.sign(client.info["nonce"]))
        await client.expect_err_and_close("maximum account active connections exceeded")

        empty, other = (
            await send_request(system, update, ""),
            await send_request(system, update, account_jwt(SYSTEM, OPERATOR)),
        )
        assert empty["error"]["description"] == "jwt update error - request body is empty"
        assert other["error"]["description"] == "jwt update resulted in error - subject does not match jwt content"
        untrusted = await send_request(system, update, account_jwt(APP, UNTRUSTED))
        assert untrusted["error"]["description"] == "jwt update resulted in error - account validation failed"
        for name in ("UPDATE", "LIST", "PACK", "DELETE"):
            assert (await system.request(f"$SYS.REQ.CLAIMS.{name}")).header.startswith(b"NATS/1.0 503")


async def test_unreachable_url_fails_startup(server_kind: ServerKind) -> None:
    async with account_server() as stopped:
        text = config(stopped)
    code, log = expect_start_failure(server_kind, config=text)
    assert code == 1 and f'could not fetch <"{stopped.url}">' in log


async def test_preload_is_rejected(server_kind: ServerKind, web: AccountServer) -> None:
    code, log = expect_start_failure(
        server_kind, config=config(web) + resolver_preload_config({SYSTEM: account_jwt(SYSTEM, OPERATOR)})
    )
    assert code == 1 and "resolver preloads only available for writeable resolver types MEM/DIR/CACHE_DIR" in log


async def test_redirects_are_followed_up_to_a_limit(server_kind: ServerKind, dial: Dial, web: AccountServer) -> None:
    looping = Issuer("account")
    async with account_server() as other, running_server(server_kind, config=config(web)) as server:
        other.put(APP, account_jwt(APP, OPERATOR))
        web.redirects = {PATH + APP.public: "/moved", "/moved": other.url + APP.public}
        await connect_as(server, dial, APP)

        web.redirects = {PATH + looping.public: "/loop", "/loop": "/loop"}
        client: RawClient = await dial(server)
        await client.send_connect(jwt=user_jwt(USER, looping), sig=USER.sign(client.info["nonce"]))
        await client.expect_err_and_close("Authorization Violation")
        assert web.requested_paths.count("/loop") == 9
        await eventually(lambda: "stopped after 10 redirects" in server.log_text(), what="the reason in the log")


async def test_password_is_not_sent_to_another_server(dial: Dial, web: AccountServer) -> None:
    with_password = config(web).replace("http://", "http://name:secret@")
    async with account_server() as other, running_server(ServerKind.NATSFLEET, config=with_password) as server:
        other.put(APP, account_jwt(APP, OPERATOR))
        web.redirects = {PATH + APP.public: "/moved", "/moved": other.url + APP.public}
        await connect_as(server, dial, APP)
        assert set(web.authorizations) == {"Basic bmFtZTpzZWNyZXQ="} and other.authorizations == [""]


async def test_fetched_jwt_may_have_a_byte_order_mark(dial: Dial, web: AccountServer) -> None:
    async with running_server(ServerKind.NATSFLEET, config=config(web)) as server:
        web.put(APP, f"\ufeff{account_jwt(APP, OPERATOR)} \r\n")
        await connect_as(server, dial, APP)
