"""Auth callout in operator mode, and `default_sentinel`."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.auth_callout import (
    AUTH_ERROR_SUBJECT,
    AUTH_SUBJECT,
    ISSUER,
    VIOLATION,
    CalloutRequest,
    CalloutService,
    OperatorCallout,
    next_error,
    user_info,
)
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, user_jwt
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, expect_start_failure, running_server

PLAIN, SEALED = OperatorCallout(), OperatorCallout(sealed=True, any_account=True)
AUTH, APP, STRANGER, USER = PLAIN.auth, PLAIN.app, Issuer("account"), Issuer("user")
CONFIG = PLAIN.config() + 'leafnodes { listen: "127.0.0.1:-1" }\n'
FULL = '{ type: full, dir: "$FOLDER/jwt", allow_delete: true }'
Build = Callable[[CalloutRequest], bytes]


async def start_service(server: Server, dial: Dial, setup: OperatorCallout = PLAIN) -> CalloutService:
    return await CalloutService(await setup.connect(await dial(server), setup.auth)).open()


def grant(signer: Issuer, *, by: Issuer = AUTH, **claims: Any) -> Build:
    """Return a builder of responses that `by` signs, around a user JWT that `signer` issues."""
    return lambda request: request.response(by, jwt=request.user_jwt(signer, **claims))


async def admit(service: CalloutService, client: RawClient, build: Build) -> CalloutRequest:
    request = await service.start_login(client, jwt=PLAIN.sentinel)
    await service.reply(request, build(request))
    await client.ping_pong()
    return request


async def test_request_describes_the_sentinel(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(CONFIG)
    service, client = await start_service(server, dial), await dial(server)
    request = await service.start_login(client, jwt=PLAIN.sentinel, user="u", **{"pass": "p"})
    assert (request.claims["iss"], request.claims["sub"]) == (client.info["server_id"], AUTH.public)
    assert request.nats["connect_opts"] == {"jwt": PLAIN.sentinel, "user": "u", "pass": "p", "protocol": 0}
    described = request.nats["client_info"]
    assert (described["user"], described["name_tag"], described["tags"]) == ("u", "sentinel", ["t"])
    await service.reply(request, b"")


@pytest.mark.parametrize(
    ("build", "account"),
    [
        pytest.param(grant(AUTH), AUTH, id="own account"),
        pytest.param(grant(APP), APP, id="allowed account"),
        pytest.param(grant(PLAIN.app_key, by=PLAIN.auth_key, issuer_account=APP.public), APP, id="signing keys"),
    ],
)
async def test_signer_selects_account(shared_server: StartServer, dial: Dial, build: Build, account: Issuer) -> None:
    server = shared_server(CONFIG)
    client = await dial(server)
    await admit(await start_service(server, dial), client, build)
    await client.publish("subject", b"absent limits are not zero")
    assert (await user_info(client))["account"] == account.public


async def test_scoped_key_applies_its_template(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(CONFIG)
    service, client = await start_service(server, dial), await dial(server)
    await admit(service, client, grant(PLAIN.scoped_key, issuer_account=APP.public, top={"name": "bob"}))
    await client.publish("own.bob")
    await client.send(b"PUB own.eve 0\r\n\r\n")
    await client.expect_err('Permissions Violation for Publish to "own.eve"')
    await service.client.send(f"PUB {AUTH_SUBJECT} 0\r\n\r\n".encode())
    await service.client.expect_err(f'Permissions Violation for Publish to "{AUTH_SUBJECT}"')


@pytest.mark.parametrize(
    ("build", "reason"),
    [
        pytest.param(grant(APP, by=APP), "Auth callout signing key is unknown", id="response signer"),
        pytest.param(
            grant(PLAIN.other),
            f'Account "{PLAIN.other.public}" not permitted as valid account option for auth callout for account '
            f'"{AUTH.public}"',
            id="account",
        ),
        pytest.param(
            grant(STRANGER, issuer_account=APP.public), f'User JWT issuer "{STRANGER.public}" is not known', id="issuer"
        ),
        pytest.param(
            grant(PLAIN.scoped_key, issuer_account=APP.public, pub={"allow": [">"]}),
            "User JWT is not valid: scoped users require no permissions or limits set",
            id="scope",
        ),
        pytest.param(
            grant(APP, times=[{"start": "00:00:00", "end": "00:00:00"}]),
            f'Authorized user on account "{AUTH.public}" outside of valid connect times',
            id="times",
        ),
    ],
)
async def test_refusal_is_published_with_reason(
    shared_server: StartServer, dial: Dial, build: Build, reason: str
) -> None:
    server = shared_server(CONFIG)
    service, watcher = await start_service(server, dial), await PLAIN.connect(await dial(server), AUTH)
    await watcher.subscribe(AUTH_ERROR_SUBJECT)
    client = await dial(server)
    request = await service.start_login(client, jwt=PLAIN.sentinel)
    await service.reply(request, build(request))
    await client.expect_err_and_close(VIOLATION)
    assert (await next_error(watcher, client))["reason"] == reason


async def test_sealed_exchange_with_any_account_allowed(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(SEALED.config())
    service, client = await start_service(server, dial, SEALED), await dial(server)
    request = await service.start_login(client, jwt=SEALED.sentinel)
    await service.reply(request, request.seal(grant(SEALED.other, by=SEALED.auth)(request)))
    assert request.message.payload.startswith(b"xkv1") and (await user_info(client))["account"] == SEALED.other.public


async def test_unsigned_sentinel_is_not_delegated(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(PLAIN.config().replace("timeout: 30", "timeout: 2"))
    service, client = await start_service(server, dial), await dial(server)
    await client.send_connect(jwt=user_jwt(USER, AUTH))
    # nats-server refuses only after the timeout, so its authentication timer can fire first.
    errors = [VIOLATION, "Authentication Timeout"] if server.kind is ServerKind.NATS_SERVER else [VIOLATION]
    assert await client.next_item() in [f"-ERR '{error}'\r\n".encode() for error in errors]
    await client.expect_closed()
    await service.client.ping_pong()


async def test_leafnode(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(CONFIG)
    service = await start_service(server, dial)
    async with leaf_peer(server) as leaf:
        await leaf.send_connect(jwt=PLAIN.sentinel)
        request = await service.next_request()
        await service.reply(request, grant(APP)(request))
        assert f'"remote_account":"{APP.public}"'.encode() in await leaf.line()


async def test_pushes_load_keep_and_close_callout_users(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=PLAIN.config(resolver=FULL, preload=False)) as server:
        system = await JetStreamClient(await PLAIN.connect(await dial(server), PLAIN.system)).open()

        async def push(jwt: str, *, subject: str = "$SYS.REQ.CLAIMS.UPDATE") -> None:
            assert (await system.request(subject, jwt.encode())).json()["data"]["code"] == 200

        await push(PLAIN.accounts[AUTH])
        await push(PLAIN.accounts[APP])
        service = await start_service(server, dial)
        kept, revoked, by_key = [await dial(server) for _ in range(3)]
        await admit(service, kept, grant(APP, top={"name": "kept"}, pub={"deny": ["no"]}))
        await admit(service, by_key, grant(PLAIN.app_key, issuer_account=APP.public))
        request = await admit(service, revoked, grant(APP))

        await push(PLAIN.app_jwt(revocations={request.nats["user_nkey"]: int(time.time()) + 1}))
        await revoked.expect_err_and_close("User Authentication Revoked")
        await by_key.ping_pong()
        await push(PLAIN.app_jwt(signing_keys=[]))
        await by_key.expect_closed()
        await kept.send(b"PUB yes 2\r\nhi\r\nPUB no 0\r\n\r\n")
        await kept.expect_err('Permissions Violation for Publish to "no"')
        assert (await user_info(kept))["user"] == "kept"

        changed = account_jwt(
            AUTH, PLAIN.operator, name="new", authorization={"auth_users": [PLAIN.service_user.public]}
        )
        await push(changed)
        await service.client.send(f"PUB {AUTH_SUBJECT} 0\r\n\r\n".encode())
        await service.client.expect_err(f'Permissions Violation for Publish to "{AUTH_SUBJECT}"')

        deletion = PLAIN.operator.issue(PLAIN.operator.public, {"type": "generic", "accounts": [APP.public]})
        await push(deletion, subject="$SYS.REQ.CLAIMS.DELETE")
        await kept.expect_err_and_close("Account Authentication Expired")


def with_sentinel(jwt: str) -> str:
    return PLAIN.config() + f'default_sentinel: "{jwt}"\n'


@pytest.mark.parametrize("jwt", ["", "notajwt"])
async def test_default_sentinel_replaces_missing_jwt(shared_server: StartServer, dial: Dial, jwt: str) -> None:
    server = shared_server(with_sentinel(PLAIN.sentinel))
    service, client = await start_service(server, dial), await dial(server)
    request = await service.start_login(client, jwt=jwt, auth_token="t")
    assert request.nats["connect_opts"] == {"jwt": PLAIN.sentinel, "auth_token": "t", "protocol": 0}
    await service.reply(request, grant(APP)(request))
    assert (await user_info(client))["account"] == APP.public


async def test_default_sentinel_without_callout_is_reloadable(server_kind: ServerKind, dial: Dial, login: Dial) -> None:
    async with running_server(server_kind, config=with_sentinel(user_jwt(USER, APP, bearer_token=True))) as server:
        assert (await user_info(await login(server)))["account"] == APP.public
        expired = await dial(server)
        await expired.send_connect(jwt=user_jwt(USER, APP, bearer_token=True, members={"exp": 5}))
        await expired.expect_err_and_close(VIOLATION)
        server.write_config(with_sentinel(user_jwt(USER, PLAIN.other, bearer_token=True)))
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        assert "Reloaded: default_sentinel = " in server.log_text()
        assert (await user_info(await login(server)))["account"] == PLAIN.other.public


async def test_default_sentinel_may_be_a_scoped_user(shared_server: StartServer, login: Dial) -> None:
    setup = OperatorCallout()
    scope = {
        "kind": "user_scope",
        "key": STRANGER.public,
        "template": {"bearer_token": True, "subs": -1, "payload": -1},
    }
    setup.accounts[setup.app] = setup.app_jwt(signing_keys=[scope])
    sentinel = STRANGER.issue(USER.public, {"type": "user", "version": 2, "issuer_account": setup.app.public})
    client = await login(shared_server(setup.config() + f'default_sentinel: "{sentinel}"'))
    assert (await user_info(client))["account"] == setup.app.public


@pytest.mark.parametrize(
    ("config", "message"),
    [
        pytest.param(with_sentinel(user_jwt(USER, APP)), "default sentinel must be a bearer token", id="not bearer"),
        pytest.param(with_sentinel("x"), "default sentinel JWT not valid", id="not a JWT"),
        pytest.param("default_sentinel: x", "default sentinel requires operators and accounts", id="no operator"),
        pytest.param(
            PLAIN.config().replace("timeout: 30", f"auth_callout {{ issuer: {ISSUER.public}, auth_users: [u] }}"),
            "operators do not allow authorization callouts to be configured directly",
            id="auth_callout block",
        ),
    ],
)
def test_conflicts_prevent_start(server_kind: ServerKind, config: str, message: str) -> None:
    code, output = expect_start_failure(server_kind, config=config)
    assert code == 1 and message in output
