"""The full resolver, which stores pushed account JWTs."""

from __future__ import annotations

import hashlib
import json
import time
from pathlib import Path
from typing import Any

import pytest
import trio

from natsfleet.shared.wire.untrusted_json import parse_json
from tests.conftest import Dial, StartServer
from tests.kit.clusters import cluster_config
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, header_block
from tests.kit.jwts import (
    UNLIMITED_ACCOUNT,
    Issuer,
    account_jwt,
    full_resolver_config,
    resolver_preload_config,
    user_jwt,
)
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

OPERATOR, UNTRUSTED = Issuer("operator"), Issuer("operator")
SYSTEM, USER = Issuer("account"), Issuer("user")
CONFIG = full_resolver_config(OPERATOR, SYSTEM, more="allow_delete: true")
UPDATE, LIST, PACK, DELETE = (f"$SYS.REQ.CLAIMS.{name}" for name in ("UPDATE", "LIST", "PACK", "DELETE"))


async def connect_as(server: Server, dial: Dial, account: Issuer) -> RawClient:
    """Connect as a user of `account` and expect success."""
    client: RawClient = await dial(server)
    jwt, nonce = user_jwt(USER, account), client.info["nonce"]
    return await client.connect(jwt=jwt, sig=USER.sign(nonce), headers=True, no_responders=True)


async def expect_rejected(server: Server, dial: Dial, account: Issuer) -> None:
    client: RawClient = await dial(server)
    await client.send_connect(jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]))
    await client.expect_err_and_close("Authorization Violation")


async def connect_system(server: Server, dial: Dial) -> JetStreamClient:
    return await JetStreamClient(await connect_as(server, dial, SYSTEM)).open()


@pytest.fixture
async def system(shared_server: StartServer, dial: Dial) -> JetStreamClient:
    """A system account client on the shared server."""
    return await connect_system(shared_server(CONFIG), dial)


async def send_request(system: JetStreamClient, subject: str, body: str, **options: Any) -> dict[str, Any]:
    """Send a request, check that the response identifies the server, and return its other fields."""
    response: dict[str, Any] = (await system.request(subject, body.encode(), **options)).json()
    assert response.pop("server")["name"]
    return response


def build_success(account: Issuer) -> dict[str, Any]:
    return {"data": {"account": account.public, "code": 200, "message": "jwt updated"}}


def build_error(account: str, description: str) -> dict[str, Any]:
    return {"error": {"account": account, "code": 500, "description": description}}


def build_delete_request(issuer: Issuer, *accounts: Issuer, subject: Issuer | None = None) -> str:
    claims = {"type": "generic", "accounts": [account.public for account in accounts]}
    return issuer.issue((subject or issuer).public, claims)


async def test_users_connect_after_jwt_push(shared_server: StartServer, dial: Dial, system: JetStreamClient) -> None:
    account = Issuer("account")
    await expect_rejected(shared_server(CONFIG), dial, account)
    assert await send_request(system, UPDATE, account_jwt(account, OPERATOR)) == build_success(account)
    await connect_as(shared_server(CONFIG), dial, account)


async def test_latest_pushed_jwt_applies(shared_server: StartServer, dial: Dial, system: JetStreamClient) -> None:
    account = Issuer("account")
    await send_request(system, UPDATE, account_jwt(account, OPERATOR))
    await connect_as(shared_server(CONFIG), dial, account)
    await send_request(system, UPDATE, account_jwt(account, OPERATOR, limits={"conn": 0}))
    client: RawClient = await dial(shared_server(CONFIG))
    await client.send_connect(jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]))
    await client.expect_err_and_close("maximum account active connections exceeded")


async def test_invalid_update_returns_reason(system: JetStreamClient) -> None:
    account, other = Issuer("account"), Issuer("account")
    jwt, prefix = account_jwt(account, OPERATOR), "jwt update resulted in error"
    assert await send_request(system, UPDATE, "nonsense") == build_error("n/a", f"{prefix} - expected 3 chunks")
    headers = header_block("A: b")
    assert await send_request(system, UPDATE, jwt, headers=headers) == build_success(account)
    for start in ("$SYS.REQ.ACCOUNT", "$SYS.ACCOUNT"):
        by_name = f"{start}.{account.public}.CLAIMS.UPDATE"
        assert await send_request(system, by_name, jwt) == build_success(account)
        assert await send_request(system, by_name, jwt, headers=headers) == build_error(
            "n/a", f"{prefix} - expected 3 chunks"
        )
        wrong = await send_request(system, by_name, account_jwt(other, OPERATOR))
        assert wrong == build_error(account.public, f"{prefix} - subject does not match jwt content")
    export = {"name": "x", "subject": "a b", "type": "stream"}
    invalid = await send_request(system, UPDATE, account_jwt(account, OPERATOR, exports=[export]))
    assert invalid["error"]["description"].startswith('jwt validation failed - validation errors: [subject "a b" ')


async def test_lookup_list_and_pack(system: JetStreamClient) -> None:
    account, expired, unknown = (Issuer("account") for _ in range(3))
    jwt = account_jwt(account, OPERATOR)
    await send_request(system, UPDATE, jwt)
    assert await send_request(
        system, UPDATE, account_jwt(expired, OPERATOR, exp=int(time.time()) - 5)
    ) == build_success(expired)

    lookup = f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.LOOKUP"
    assert (await system.request(lookup)).payload == jwt.encode()
    assert (await system.request(lookup.replace(account.public, unknown.public))).payload == b""

    listed = json.loads((await system.request(LIST)).payload)
    assert {SYSTEM.public, account.public} <= set(listed["data"]) and expired.public not in listed["data"]

    await system.send(PACK)
    entries = []
    while entry := (await system.client.expect_message()).payload:
        entries.append(entry.decode())
    assert f"{account.public}|{jwt}" in entries and all(expired.public not in entry for entry in entries)


async def test_pack_is_empty_when_hash_matches(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        system = await connect_system(server, dial)
        account = Issuer("account")
        await send_request(system, UPDATE, account_jwt(account, OPERATOR))
        digests = [hashlib.sha256(path.read_bytes()).digest() for path in (server.folder / "jwt").glob("*.jwt")]
        digest = bytes(ours ^ theirs for ours, theirs in zip(*digests, strict=True))
        assert (await system.request(PACK, digest)).payload == b""
        assert await send_request(system, LIST, "")  # No PACK entries precede this response.


async def test_only_operator_can_delete_accounts(
    shared_server: StartServer, dial: Dial, system: JetStreamClient
) -> None:
    server, account = shared_server(CONFIG), Issuer("account")
    await send_request(system, UPDATE, account_jwt(account, OPERATOR))
    client = await connect_as(server, dial, account)
    for request, issuer, reason in (
        ("nonsense", "", "expected 3 chunks"),
        (build_delete_request(UNTRUSTED, account), UNTRUSTED.public, "not trusted"),
        (build_delete_request(OPERATOR, account, subject=account), account.public, "not self signed"),
        (OPERATOR.issue(OPERATOR.public, {"type": "generic"}), OPERATOR.public, "malformed request"),
        (build_delete_request(OPERATOR, account, SYSTEM), OPERATOR.public, "not allowed to delete system account"),
    ):
        description = f"delete accounts request by {issuer} failed - {reason}"
        assert await send_request(system, DELETE, request) == {"error": {"code": 500, "description": description}}
    await client.ping_pong()

    deleted = {"data": {"code": 200, "message": "deleted 1 accounts"}}
    assert await send_request(system, DELETE, build_delete_request(OPERATOR, account)) == deleted
    await client.expect_err_and_close("Account Authentication Expired")
    await expect_rejected(server, dial, account)
    assert (server.folder / "jwt" / f"{account.public}.jwt.deleted").exists()


@pytest.mark.parametrize("allowed", [False, True])
async def test_allow_delete_and_hard_delete(server_kind: ServerKind, dial: Dial, allowed: bool) -> None:
    extra = "allow_delete: true, hard_delete: true" if allowed else ""
    async with running_server(server_kind, config=full_resolver_config(OPERATOR, SYSTEM, more=extra)) as server:
        system, account = await connect_system(server, dial), Issuer("account")
        await send_request(system, UPDATE, account_jwt(account, OPERATOR))
        response = await send_request(system, DELETE, build_delete_request(OPERATOR, account))
        assert ("data" in response) == allowed
        assert allowed or response["error"]["description"].endswith("delete must be enabled in server config")
        remaining = [path.name for path in (server.folder / "jwt").iterdir() if account.public in path.name]
        assert remaining == ([] if allowed else [f"{account.public}.jwt"])


async def test_full_store_rejects_new_accounts(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=full_resolver_config(OPERATOR, SYSTEM, more="limit: 2")) as server:
        system, first, second = await connect_system(server, dial), Issuer("account"), Issuer("account")
        assert await send_request(system, UPDATE, account_jwt(first, OPERATOR)) == build_success(first)
        full = build_error(second.public, "jwt update resulted in error - jwt store is full")
        assert await send_request(system, UPDATE, account_jwt(second, OPERATOR)) == full
        assert await send_request(system, UPDATE, account_jwt(first, OPERATOR, name="again")) == build_success(first)


async def test_accounts_survive_restart(server_kind: ServerKind, dial: Dial, tmp_path: Any) -> None:
    config, account = CONFIG.replace("$FOLDER", str(tmp_path)), Issuer("account")
    async with running_server(server_kind, config=config) as server:
        await send_request(await connect_system(server, dial), UPDATE, account_jwt(account, OPERATOR))
    async with running_server(server_kind, config=config) as server:
        await connect_as(server, dial, account)


async def test_system_account_jwt_can_be_pushed_later(server_kind: ServerKind, dial: Dial) -> None:
    """Until its JWT arrives, users signed by the account key are accepted, but not those signed by a signing key."""
    signer = Issuer("account")
    bare = CONFIG[: CONFIG.index("resolver_preload")]
    async with running_server(server_kind, config=bare) as server:
        system = await connect_system(server, dial)
        client: RawClient = await dial(server)
        signed = user_jwt(USER, signer, issuer_account=SYSTEM.public)
        await client.send_connect(jwt=signed, sig=USER.sign(client.info["nonce"]))
        await client.expect_err_and_close("Authorization Violation")
        jwt = account_jwt(SYSTEM, OPERATOR, signing_keys=[signer.public])
        assert await send_request(system, UPDATE, jwt) == build_success(SYSTEM)

        async def can_connect() -> bool:
            client: RawClient = await dial(server)
            try:
                await client.connect(jwt=signed, sig=USER.sign(client.info["nonce"]))
            except AssertionError:
                return False
            return True

        await eventually(can_connect, what="a user of the signing key")


async def test_signing_key_deletes_a_preloaded_account(server_kind: ServerKind, dial: Dial) -> None:
    signer, account = Issuer("operator"), Issuer("account")
    config = full_resolver_config(OPERATOR, SYSTEM, more="allow_delete: true", signing_keys=[signer.public])
    config = config[: config.index("resolver_preload")] + resolver_preload_config(
        {key: account_jwt(key, signer) for key in (SYSTEM, account)}
    )
    async with running_server(server_kind, config=config) as server:
        system, client = await connect_system(server, dial), await connect_as(server, dial, account)
        response = await send_request(system, DELETE, build_delete_request(signer, account))
        assert response == {"data": {"code": 200, "message": "deleted 1 accounts"}}
        await client.expect_err_and_close("Account Authentication Expired")
        await expect_rejected(server, dial, account)
        assert await send_request(system, LIST, "") == {"data": [SYSTEM.public]}

        claims = {"limits": UNLIMITED_ACCOUNT, "type": "account", "version": 2}
        await send_request(system, UPDATE, signer.issue(account.public, claims, iat=int(time.time()) + 1))
        await connect_as(server, dial, account)


async def test_unanswered_lookup_ends_after_the_timeout(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(
        server_kind, config=full_resolver_config(OPERATOR, SYSTEM, more='timeout: "1s"')
    ) as server:
        silent = await connect_as(server, dial, SYSTEM)
        await silent.subscribe("$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP")
        await silent.ping_pong()
        started = trio.current_time()
        await expect_rejected(server, dial, Issuer("account"))
        assert trio.current_time() - started >= 1
        message = "Account fetch failed: fetching jwt timed out"
        await eventually(lambda: message in server.log_text(), what="the reason in the log")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
async def test_jwts_as_editors_save_them(dial: Dial, tmp_path: Path, encoding: str) -> None:
    stored, decorated, pushed = (Issuer("account") for _ in range(3))
    jwts = {account: account_jwt(account, OPERATOR) for account in (stored, decorated, pushed)}
    (tmp_path / "jwt").mkdir()
    for account, text in (
        (stored, f"{jwts[stored]}  \r\n"),
        (decorated, f"-----BEGIN NATS ACCOUNT JWT----- \r\n{jwts[decorated]} \r\n------END NATS ACCOUNT JWT------\r\n"),
    ):
        (tmp_path / "jwt" / f"{account.public}.jwt").write_bytes(text.encode(encoding))
    async with running_server(ServerKind.NATSFLEET, config=CONFIG.replace("$FOLDER", str(tmp_path))) as server:
        system = await connect_system(server, dial)
        assert "data" in (await system.request(UPDATE, f"{jwts[pushed]} \r\n".encode(encoding))).json()
        for account, jwt in jwts.items():
            await connect_as(server, dial, account)
            assert (await system.request(f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.LOOKUP")).payload == jwt.encode()


async def test_update_during_a_lookup_is_not_lost(dial: Dial) -> None:
    """The account is locked out while the resolver waits for the JWT of an account that it imports from."""
    account, exporter = Issuer("account"), Issuer("account")
    imports = [{"name": "x", "subject": "x", "account": exporter.public, "type": "stream"}]
    config = full_resolver_config(OPERATOR, SYSTEM, more='timeout: "9s"')
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        system, peer = await connect_system(server, dial), await connect_as(server, dial, SYSTEM)
        await peer.subscribe("$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP")
        await peer.ping_pong()
        await send_request(system, UPDATE, account_jwt(account, OPERATOR, imports=imports))
        client: RawClient = await dial(server)
        await client.send_connect(jwt=user_jwt(USER, account), sig=USER.sign(client.info["nonce"]))
        lookup = await peer.expect_message()

        await send_request(system, UPDATE, account_jwt(account, OPERATOR, imports=imports, limits={"conn": 0}))
        jwt = account_jwt(exporter, OPERATOR)
        await peer.send(f"PUB {lookup.reply} {len(jwt)}\r\n{jwt}\r\n".encode())
        await client.expect_err_and_close("maximum account active connections exceeded")


async def test_scope_with_default_limits_written_out_is_unchanged(
    shared_server: StartServer, dial: Dial, system: JetStreamClient
) -> None:
    """`nsc` omits these limits when it creates a scope, and writes them at the account's next edit."""
    account, signer = Issuer("account"), Issuer("account")

    def with_template(**limits: int) -> str:
        scope = {"kind": "user_scope", "key": signer.public, "template": {"pub": {"allow": ["a"]}, **limits}}
        return account_jwt(account, OPERATOR, signing_keys=[scope])

    await send_request(system, UPDATE, with_template())
    client: RawClient = await dial(shared_server(CONFIG))
    jwt = signer.issue(USER.public, {"type": "user", "version": 2, "issuer_account": account.public})
    await client.connect(jwt=jwt, sig=USER.sign(client.info["nonce"]))
    await send_request(system, UPDATE, with_template(subs=-1, data=-1, payload=-1))
    await client.ping_pong()


@pytest.mark.parametrize("reply", [b"\xff" * 4000, b"r" * 12_000], ids=["not UTF-8", "above the limit"])
async def test_long_reply_subject_does_not_close_the_resolvers_link(dial: Dial, reply: bytes) -> None:
    """A peer may send a reply subject that is longer than this server's `max_control_line`."""
    async with (
        running_server(ServerKind.NATSFLEET, config=CONFIG + cluster_config()) as server,
        running_server(
            ServerKind.NATSFLEET,
            config=CONFIG + "max_control_line: 16000\n" + cluster_config(routes=(server.port("cluster"),)),
        ) as peer,
    ):
        system = await connect_as(peer, dial, SYSTEM)
        await system.send(b"SUB %b 1\r\n" % reply)

        async def both_resolvers_answer() -> bool:
            await system.send(b"PUB %b %b 0\r\n\r\n" % (LIST.encode(), reply))
            with trio.move_on_after(1):
                items = [await system.next_item() for _ in range(2)]
                return len({parse_json(item.split(b"\r\n")[1])["server"]["id"] for item in items}) == 2
            return False

        await eventually(both_resolvers_answer)
        assert "Role link to resolver - Closed" not in server.log_text() + peer.log_text()
