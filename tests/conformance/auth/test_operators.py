"""Trusted operators: several of them, bare keys, and the options that their JWTs imply."""

from __future__ import annotations

import signal
import time
from typing import Any

import pytest
import trio

from tests.conformance.auth.test_jwt_users import USER, connect_as, expect_rejected
from tests.conftest import Dial
from tests.kit.account_server import account_server
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, operator_config, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.servers import ServerKind, expect_start_failure, running_server, start_server

FIRST, SECOND, SECOND_SIGNER = (Issuer("operator") for _ in range(3))
ONE, TWO, SIGNER = (Issuer("account") for _ in range(3))
PRELOADS = resolver_preload_config(
    {ONE: account_jwt(ONE, FIRST), TWO: account_jwt(TWO, SECOND_SIGNER, signing_keys=[SIGNER.public])}
)


async def test_each_operator_has_its_own_strictness(server_kind: ServerKind, dial: Dial) -> None:
    first = operator_jwt(FIRST, system_account=ONE.public)
    second = operator_jwt(
        SECOND, signing_keys=[SECOND_SIGNER.public], strict_signing_key_usage=True, system_account=TWO.public
    )
    config = f'operator: ["{first}", "{second}"]\nsystem_account: {TWO.public}\nresolver: MEMORY\n{PRELOADS}'
    async with running_server(server_kind, config=config) as server:
        await connect_as(server, dial, user_jwt(USER, ONE))
        await connect_as(server, dial, user_jwt(USER, SIGNER, issuer_account=TWO.public))
        await expect_rejected(server, dial, user_jwt(USER, TWO))


async def test_trusted_keys_need_no_operator_jwt(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=f"trusted: {FIRST.public}\nresolver: MEM\n{PRELOADS}") as server:
        await connect_as(server, dial, user_jwt(USER, ONE))
        await expect_rejected(server, dial, user_jwt(USER, TWO))


async def test_reload_cannot_change_the_operator(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=operator_config(FIRST) + PRELOADS) as server:
        server.write_config(operator_config(SECOND, signing_keys=[SECOND_SIGNER.public]) + PRELOADS)
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Failed to reload server configuration" in server.log_text())
        await connect_as(server, dial, user_jwt(USER, ONE))
        await expect_rejected(server, dial, user_jwt(USER, TWO))


async def test_account_server_url_is_the_default_resolver(server_kind: ServerKind, dial: Dial) -> None:
    async with account_server() as accounts:
        accounts.put(ONE, account_jwt(ONE, FIRST))
        operator = operator_jwt(FIRST, account_server_url=accounts.url.removesuffix("/accounts/"))
        server = await trio.to_thread.run_sync(lambda: start_server(server_kind, config=f'operator: "{operator}"'))
        try:
            await connect_as(server, dial, user_jwt(USER, ONE))
        finally:
            await trio.to_thread.run_sync(server.stop)


@pytest.mark.parametrize(
    ("claims", "message"),
    [
        ({"assert_server_version": "9.0.0"}, "expected major version 9 > server major version 2"),
        ({"signing_keys": [ONE.public]}, "required to be a valid public operator nkey"),
    ],
    ids=["assert_server_version", "signing_keys"],
)
def test_invalid_operator_stops_the_start(server_kind: ServerKind, claims: dict[str, Any], message: str) -> None:
    assert message in expect_start_failure(server_kind, config=operator_config(FIRST, **claims))[1]


async def test_invalid_preload_is_logged_and_disturbs_no_other_account(server_kind: ServerKind, dial: Dial) -> None:
    invalid = account_jwt(TWO, FIRST, limits={"exports": 0}, exports=[{"type": "stream", "subject": "a"}])
    config = operator_config(FIRST) + resolver_preload_config({ONE: account_jwt(ONE, FIRST), TWO: invalid})
    async with running_server(server_kind, config=config) as server:
        await connect_as(server, dial, user_jwt(USER, ONE))
        await expect_rejected(server, dial, user_jwt(USER, TWO))
        assert f"Account [{TWO.public}] has validation issues" in server.log_text()
        assert "more exports than allowed by the operator" in server.log_text()


async def test_connection_closes_at_the_end_of_its_time_window(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=operator_config(FIRST) + PRELOADS) as server:
        start, end = (time.strftime("%H:%M:%S", time.gmtime(time.time() + offset_s)) for offset_s in (-60, 5))
        jwt = user_jwt(USER, ONE, times=[{"start": start, "end": end}], times_location="UTC")
        client = await connect_as(server, dial, jwt)
        await client.expect_err_and_close("User Authentication Expired")
