"""User JWT validation in operator mode."""

from __future__ import annotations

import signal
import time
from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

OPERATOR, UNTRUSTED = Issuer("operator"), Issuer("operator")
SYSTEM, APP, OTHER, STRICT, LIMITED, EXPIRED, FOREIGN = (Issuer("account") for _ in range(7))
SIGNING, SCOPED, UNKNOWN = (Issuer("account") for _ in range(3))
USER, REVOKED = Issuer("user"), Issuer("user")
NOW_S = int(time.time())
FUTURE_S = NOW_S + 86_400
"""A test can run long after its module was imported."""
BEFORE, LATER = {"iat": NOW_S - 100}, {"iat": NOW_S}

ALL_DAY = [{"start": "00:00:00", "end": "23:59:59"}, {"start": "23:00:00", "end": "22:59:59"}]
TEMPLATE = {
    "pub": {"allow": ["own.{{name()}}.>", "in.{{tag(team)}}", "by.{{ account-name() }}", "none.{{tag(nothing)}}"]},
    "sub": {"allow": ["{{subject()}}.>", "of.{{account-subject()}}"]},
    "subs": 3,
    "data": -1,
    "payload": 20,
}
ACCOUNTS = {
    SYSTEM: account_jwt(SYSTEM, OPERATOR, name="SYS"),
    APP: account_jwt(
        APP,
        OPERATOR,
        name="APP",
        signing_keys=[SIGNING.public, {"kind": "user_scope", "key": SCOPED.public, "template": TEMPLATE}],
        revocations={REVOKED.public: NOW_S - 50},
        exports=[
            {"name": "open", "subject": "open.>", "type": "stream"},
            {"name": "private", "subject": "private.>", "type": "stream", "token_req": True},
            {"name": "service", "subject": "service.*", "type": "service"},
        ],
    ),
    OTHER: account_jwt(
        OTHER,
        OPERATOR,
        imports=[
            {"name": "a", "subject": "open.*", "account": APP.public, "type": "stream", "local_subject": "from.$1"},
            {"name": "b", "subject": "private.no", "account": APP.public, "type": "stream"},
            {
                "name": "c",
                "subject": "private.yes",
                "account": APP.public,
                "type": "stream",
                "token": APP.issue(
                    OTHER.public, {"type": "activation", "version": 2, "subject": "private.yes", "kind": "stream"}
                ),
            },
            {"name": "d", "subject": "service.1", "account": APP.public, "type": "service", "local_subject": "ask"},
        ],
    ),
    STRICT: account_jwt(
        STRICT,
        OPERATOR,
        limits={"disallow_bearer": True},
        revocations={"*": NOW_S - 50},
        default_permissions={"pub": {"deny": ["no"]}, "sub": {}},
    ),
    LIMITED: account_jwt(LIMITED, OPERATOR, limits={"conn": 1}),
    EXPIRED: account_jwt(EXPIRED, OPERATOR, exp=NOW_S - 5),
    FOREIGN: account_jwt(FOREIGN, UNTRUSTED),
}
CONFIG = operator_config(OPERATOR, system_account=SYSTEM.public) + resolver_preload_config(ACCOUNTS)


async def connect_as(server: Server, dial: Dial, jwt: str, *, signer: Issuer = USER, **options: Any) -> RawClient:
    """Connect with `jwt` and a signed nonce, and expect success."""
    client: RawClient = await dial(server)
    return await client.connect(jwt=jwt, sig=signer.sign(client.info["nonce"]), **options)


async def expect_rejected(server: Server, dial: Dial, jwt: str, *, signer: Issuer = USER, **options: Any) -> None:
    """Connect with `jwt` and expect an authorization violation."""
    client: RawClient = await dial(server)
    await client.send_connect(jwt=jwt, **{"sig": signer.sign(client.info["nonce"]), **options})
    await client.expect_err_and_close("Authorization Violation")


async def test_jwt_user_is_bound_to_account(shared_server: StartServer, dial: Dial) -> None:
    client = await connect_as(shared_server(CONFIG), dial, user_jwt(USER, APP, payload=20), protocol=1)
    assert client.info["remote_account"] == APP.public
    assert client.info["max_payload"] == 20
    assert client.info["auth_required"] is True
    await client.subscribe("a")
    await client.send(b"PUB a 2\r\nhi\r\n")
    await client.expect(b"MSG a 1 2\r\nhi\r\n")


async def test_bearer_token_needs_no_signature(shared_server: StartServer, dial: Dial) -> None:
    client = await dial(shared_server(CONFIG))
    await client.connect(jwt=user_jwt(USER, APP, bearer_token=True))


@pytest.mark.parametrize(
    "jwt",
    [
        pytest.param(user_jwt(USER, SIGNING, issuer_account=APP.public), id="signed by a signing key"),
        pytest.param(user_jwt(USER, APP, src=["10.0.0.0/8", "127.0.0.0/8"]), id="allowed source"),
        pytest.param(user_jwt(USER, APP, src="10.0.0.0/8,127.0.0.0/8"), id="allowed source as string"),
        pytest.param(user_jwt(USER, APP, allowed_connection_types=["standard", "zz"]), id="allowed connection type"),
        pytest.param(user_jwt(USER, APP, times=ALL_DAY), id="allowed time"),
        pytest.param(user_jwt(USER, APP, members={"jti": "any"}), id="with any id"),
        pytest.param(user_jwt(USER, APP, header={"typ": "Jwt", "alg": "ED25519-NKEY"}), id="with a header in any case"),
        pytest.param(user_jwt(USER, STRICT, members=LATER), id="issued after all were revoked"),
    ],
)
async def test_valid_jwt_is_accepted(shared_server: StartServer, dial: Dial, jwt: str) -> None:
    client = await connect_as(shared_server(CONFIG), dial, jwt)
    await client.aclose()


@pytest.mark.parametrize(
    "jwt",
    [
        pytest.param("", id="none"),
        pytest.param("eyJ", id="truncated"),
        pytest.param(user_jwt(USER, APP, members={"exp": NOW_S - 5}), id="expired"),
        pytest.param(user_jwt(USER, APP, members={"nbf": FUTURE_S}), id="not yet valid"),
        pytest.param(user_jwt(USER, APP)[:-6] + "AAAAAA", id="bad signature"),
        pytest.param(user_jwt(USER, APP) + "==", id="padded"),
        pytest.param(user_jwt(USER, APP, version=3), id="of a later version"),
        pytest.param(user_jwt(USER, APP, header={"typ": "JWT", "alg": "ed25519-foo"}), id="with another algorithm"),
        pytest.param(user_jwt(USER, SIGNING), id="signed by a signing key in its own name"),
        pytest.param(user_jwt(USER, UNKNOWN, issuer_account=APP.public), id="signed by an unknown key"),
        pytest.param(user_jwt(USER, APP, src=["10.0.0.0/8"]), id="disallowed source"),
        pytest.param(user_jwt(USER, APP, allowed_connection_types=["zz"]), id="unknown connection type"),
        pytest.param(user_jwt(USER, APP, allowed_connection_types=["WEBSOCKET"]), id="disallowed connection type"),
        pytest.param(user_jwt(USER, STRICT, members=BEFORE), id="revoked with all others"),
        pytest.param(user_jwt(USER, STRICT, bearer_token=True), id="bearer disallowed"),
        pytest.param(user_jwt(USER, EXPIRED), id="of an expired account"),
        pytest.param(user_jwt(USER, FOREIGN), id="of an account that another operator issued"),
        pytest.param(user_jwt(USER, SCOPED, issuer_account=APP.public), id="with own limits and a scoped key"),
    ],
)
async def test_invalid_jwt_is_rejected(shared_server: StartServer, dial: Dial, jwt: str) -> None:
    await expect_rejected(shared_server(CONFIG), dial, jwt)


async def test_nonce_must_be_signed_by_jwt_subject(shared_server: StartServer, dial: Dial) -> None:
    server, jwt = shared_server(CONFIG), user_jwt(USER, APP)
    await expect_rejected(server, dial, jwt, signer=REVOKED)
    await expect_rejected(server, dial, jwt, sig="")


async def test_revocation_applies_to_older_jwts(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(CONFIG)
    await expect_rejected(server, dial, user_jwt(REVOKED, APP, members=BEFORE), signer=REVOKED)
    await connect_as(server, dial, user_jwt(REVOKED, APP, members=LATER), signer=REVOKED)


async def test_jwt_permissions_and_limits(shared_server: StartServer, dial: Dial) -> None:
    jwt = user_jwt(USER, APP, pub={"allow": ["yes"]}, sub={"deny": ["no"]}, subs=1)
    client = await connect_as(shared_server(CONFIG), dial, jwt)
    await client.send(b"PUB no 0\r\n\r\n")
    await client.expect_err('Permissions Violation for Publish to "no"')
    await client.send(b"SUB no 1\r\n")
    await client.expect_err('Permissions Violation for Subscription to "no"')
    await client.subscribe("yes", sid="2")
    await client.send(b"PUB yes 0\r\n\r\n")
    await client.expect(b"MSG yes 2 0\r\n\r\n")
    await client.send(b"SUB more 3\r\n")
    await client.expect_err("maximum subscriptions exceeded")


async def test_omitted_limits_are_zero(shared_server: StartServer, dial: Dial) -> None:
    jwt = APP.issue(USER.public, {"type": "user", "version": 2, "subs": -1})
    client = await connect_as(shared_server(CONFIG), dial, jwt, protocol=1)
    assert client.info["max_payload"] == 0
    await client.send(b"PUB a 1\r\nx\r\n")
    await client.expect_err_and_close("Maximum Payload Violation")


async def test_scoped_signing_key_template(shared_server: StartServer, dial: Dial) -> None:
    claims = {"type": "user", "version": 2, "issuer_account": APP.public, "tags": ["team:red", "team:blue"]}
    client = await connect_as(shared_server(CONFIG), dial, SCOPED.issue(USER.public, claims, name="bob"), protocol=1)
    assert client.info["max_payload"] == 20
    for subject in ("own.bob.x", "in.red", "in.blue", "by.APP"):
        await client.publish(subject)
    for subject in ("own.eve.x", "in.green", "none.x"):
        await client.send(f"PUB {subject} 0\r\n\r\n".encode())
        await client.expect_err(f'Permissions Violation for Publish to "{subject}"')
    await client.subscribe(f"{USER.public}.x")
    await client.subscribe(f"of.{APP.public}", sid="2")


async def test_account_default_permissions(shared_server: StartServer, dial: Dial) -> None:
    client = await connect_as(shared_server(CONFIG), dial, user_jwt(USER, STRICT, members=LATER))
    await client.send(b"PUB no 0\r\n\r\n")
    await client.expect_err('Permissions Violation for Publish to "no"')


async def test_account_connection_limit(shared_server: StartServer, dial: Dial) -> None:
    server, jwt = shared_server(CONFIG), user_jwt(USER, LIMITED)
    await connect_as(server, dial, jwt)
    second: RawClient = await dial(server)
    await second.send_connect(jwt=jwt, sig=USER.sign(second.info["nonce"]), verbose=False)
    await second.expect_err_and_close("maximum account active connections exceeded")


async def test_imports_between_jwt_accounts(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(CONFIG)
    exporter, importer = (
        await connect_as(server, dial, user_jwt(USER, APP)),
        await connect_as(server, dial, user_jwt(USER, OTHER)),
    )
    await importer.subscribe("from.*", sid="1")
    await importer.subscribe("private.*", sid="2")
    await exporter.subscribe("service.*", sid="3")
    for subject in ("private.no", "open.x", "private.yes"):
        await exporter.publish(subject)
    await importer.expect(b"MSG from.x 1 0\r\n\r\n")
    await importer.expect(b"MSG private.yes 2 0\r\n\r\n")
    await importer.publish("ask")
    await exporter.expect(b"MSG service.1 3 0\r\n\r\n")


async def test_resolver_pinned_accounts(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(f"{CONFIG}resolver_pinned_accounts: [{APP.public}]\n")
    await expect_rejected(server, dial, user_jwt(USER, OTHER))
    for account in (APP, SYSTEM):
        await connect_as(server, dial, user_jwt(USER, account))


async def test_user_expiry_closes_connection(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server(CONFIG)
    jwt = user_jwt(USER, APP, members={"exp": int(time.time()) + 5})
    client = await connect_as(server, dial, jwt)
    await client.expect_err_and_close("User Authentication Expired")


async def test_account_expiry_closes_connection(server_kind: ServerKind, dial: Dial) -> None:
    start, accounts = operator_config(OPERATOR, system_account=SYSTEM.public), {SYSTEM: ACCOUNTS[SYSTEM]}
    config = start + resolver_preload_config({**accounts, APP: account_jwt(APP, OPERATOR)})
    async with running_server(server_kind, config=config) as server:
        client = await connect_as(server, dial, user_jwt(USER, APP))
        expiring = account_jwt(APP, OPERATOR, exp=int(time.time()) + 4)
        server.write_config(start + resolver_preload_config({**accounts, APP: expiring}))
        server.signal(signal.SIGHUP)
        await client.expect_err_and_close("Account Authentication Expired")


async def test_reload_applies_jwt_changes(server_kind: ServerKind, dial: Dial) -> None:
    start = operator_config(OPERATOR, system_account=SYSTEM.public)
    keys = {"signing_keys": [SIGNING.public]}
    before = {SYSTEM: ACCOUNTS[SYSTEM], APP: account_jwt(APP, OPERATOR, **keys), OTHER: account_jwt(OTHER, OPERATOR)}
    after = {SYSTEM: ACCOUNTS[SYSTEM], APP: account_jwt(APP, OPERATOR, revocations={REVOKED.public: FUTURE_S})}
    async with running_server(server_kind, config=start + resolver_preload_config(before)) as server:
        unaffected = await connect_as(server, dial, user_jwt(USER, APP))
        revoked = await connect_as(server, dial, user_jwt(REVOKED, APP), signer=REVOKED)
        key_removed = await connect_as(server, dial, user_jwt(USER, SIGNING, issuer_account=APP.public))
        account_removed = await connect_as(server, dial, user_jwt(USER, OTHER))
        server.write_config(start + resolver_preload_config(after))
        server.signal(signal.SIGHUP)
        await revoked.expect_err_and_close("User Authentication Revoked")
        await key_removed.expect_closed()
        await account_removed.expect_err_and_close("Authorization Violation")
        await unaffected.ping_pong()
