"""Full resolvers synchronize accounts across a mixed natsfleet and nats-server cluster."""

from __future__ import annotations

import os
import signal
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.kit.clusters import PAIRS, cluster_config, clustered_pair, pair_name
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import (
    UNLIMITED_ACCOUNT,
    Issuer,
    account_jwt,
    full_resolver_config,
    resolver_preload_config,
    user_jwt,
)
from tests.kit.paused_thread import are_stopped
from tests.kit.raw_client import Message, RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")
CONFIG = full_resolver_config(OPERATOR, SYSTEM, more='interval: "1s"')
UPDATE = "$SYS.REQ.CLAIMS.UPDATE"


async def connect_as(client: RawClient, account: Issuer) -> RawClient:
    """Authenticate `client` as a user of `account`."""
    jwt, nonce = user_jwt(USER, account), client.info["nonce"]
    return await client.connect(jwt=jwt, sig=USER.sign(nonce), headers=True, no_responders=True)


async def can_connect(server: Server, account: Issuer) -> bool:
    async with raw_client(server) as client:
        try:
            await connect_as(client, account)
        except AssertionError:
            return False
        return True


async def request_all(
    system: JetStreamClient, subject: str, body: bytes = b"", *, within_s: float = 10.0
) -> list[Message]:
    """Return the replies of both servers. One may be missing until the route is up."""
    reply, messages = await system.send(subject, body), []
    with trio.move_on_after(within_s):
        while len(messages) < 2:
            message = await system.client.expect_message()
            messages += [message] if message.subject == reply else []
    return messages


async def request_all_json(
    system: JetStreamClient, subject: str, body: bytes = b"", *, within_s: float = 10.0
) -> list[dict[str, Any]]:
    """Like `request_all`, but decode the replies and skip empty ones."""
    return [
        message.json() for message in await request_all(system, subject, body, within_s=within_s) if message.payload
    ]


@pairs
async def test_pushed_jwt_reaches_all_servers(kinds: Kinds) -> None:
    account = Issuer("account")
    async with clustered_pair(kinds, config=CONFIG) as servers, raw_client(servers[0]) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()

        async def both_respond() -> bool:
            return len(await request_all_json(system, "$SYS.REQ.CLAIMS.LIST", within_s=0.5)) == 2

        await eventually(both_respond, what="responses from both servers")
        responses = await request_all_json(system, UPDATE, account_jwt(account, OPERATOR).encode())
        assert len({response["server"]["id"] for response in responses}) == 2
        assert [response["data"]["message"] for response in responses] == ["jwt updated"] * 2
        for server in servers:
            assert await can_connect(server, account)


@pairs
async def test_new_server_syncs_accounts(kinds: Kinds) -> None:
    account = Issuer("account")
    async with AsyncExitStack() as stack:
        seed = await stack.enter_async_context(running_server(kinds[0], config=cluster_config() + CONFIG))
        client = await stack.enter_async_context(raw_client(seed))
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        assert "data" in (await system.request(UPDATE, account_jwt(account, OPERATOR).encode())).json()
        config = cluster_config(routes=(seed.port("cluster"),)) + CONFIG
        joiner = await stack.enter_async_context(running_server(kinds[1], config=config))
        await eventually((joiner.folder / "jwt" / f"{account.public}.jwt").exists, what="the JWT, without a lookup")
        assert await can_connect(joiner, account)


@pairs
async def test_unknown_account_is_fetched_during_connect(kinds: Kinds) -> None:
    account = Issuer("account")
    config = CONFIG.replace('interval: "1s"', 'interval: "1h"')
    async with clustered_pair(kinds, config=config) as (owner, other), raw_client(owner) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        (owner.folder / "jwt" / f"{account.public}.jwt").write_text(account_jwt(account, OPERATOR))
        owner.signal(signal.SIGHUP)

        async def is_known() -> bool:
            responses = await request_all(system, f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.LOOKUP", within_s=1)
            return sorted(bool(response.payload) for response in responses) == [False, True]

        await eventually(is_known, what="the account at the server that has its file")
        assert await can_connect(other, account)


async def test_accounts_survive_resolver_restart() -> None:
    account, other = Issuer("account"), Issuer("account")
    async with running_server(ServerKind.NATSFLEET, config=CONFIG) as server, raw_client(server) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        assert "data" in (await system.request(UPDATE, account_jwt(account, OPERATOR).encode())).json()
        os.kill(server.role_pid("nf-resolver"), signal.SIGKILL)

        async def is_responding() -> bool:
            """Requests sent while the resolver is down are lost."""
            return bool(await request_all_json(system, "$SYS.REQ.CLAIMS.LIST", within_s=0.5))

        await eventually(is_responding, what="the resolver")
        await system.request(UPDATE, account_jwt(other, OPERATOR).encode())
        assert await can_connect(server, account) and await can_connect(server, other)


async def test_untrusted_jwt_does_not_replace_account(tmp_path: Path) -> None:
    """This also holds after a restart, when the directory is read again."""
    account, untrusted = Issuer("account"), Issuer("operator")
    config = CONFIG.replace("$FOLDER", str(tmp_path))
    async with running_server(ServerKind.NATSFLEET, config=config) as server, raw_client(server) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        assert "data" in (await system.request(UPDATE, account_jwt(account, OPERATOR).encode())).json()
        for target in (account, SYSTEM):
            response = (await system.request(UPDATE, account_jwt(target, untrusted).encode())).json()
            assert response["error"]["description"] == "jwt update resulted in error - issuer is not trusted"
    # nats-server stores untrusted JWTs, so a directory inherited from it may contain some.
    for target in (account, SYSTEM):
        (tmp_path / "jwt" / f"{target.public}.jwt").write_text(account_jwt(target, untrusted))
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        assert await can_connect(server, SYSTEM) and not await can_connect(server, account)
        message = f"The stored JWT of account {account.public} can't be used"
        await eventually(lambda: message in server.log_text(), what="the reason in the log")


@pairs
async def test_unknown_account_is_rejected_before_the_timeout(kinds: Kinds) -> None:
    config = full_resolver_config(OPERATOR, SYSTEM, more='timeout: "1h"') + "authorization { timeout: 60 }"
    async with clustered_pair(kinds, config=config) as servers, raw_client(servers[0]) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()

        async def know_each_other() -> bool:
            responses = await request_all_json(system, "$SYS.REQ.SERVER.PING", within_s=0.5)
            resolvers = await request_all_json(system, "$SYS.REQ.CLAIMS.LIST", within_s=0.5)
            return len(resolvers) == 2 and [response["statsz"].get("active_servers") for response in responses] == [
                2,
                2,
            ]

        await eventually(know_each_other, what="responses from both servers")
        account = Issuer("account")
        async with raw_client(servers[0]) as unknown:
            await unknown.send_connect(jwt=user_jwt(USER, account), sig=USER.sign(unknown.info["nonce"]))
            await unknown.expect_err_and_close("Authorization Violation")
        message = "Account fetch failed: account jwt not found"
        await eventually(lambda: message in servers[0].log_text(), what="the reason in the log")


async def test_older_jwt_does_not_replace_a_newer_one() -> None:
    account = Issuer("account")
    claims = {"limits": UNLIMITED_ACCOUNT, "type": "account", "version": 2}
    older, newer = (OPERATOR.issue(account.public, claims, iat=issued_s) for issued_s in (1000, 2000))
    async with running_server(ServerKind.NATSFLEET, config=CONFIG) as server, raw_client(server) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        for token in (older, newer, newer):
            assert "data" in (await system.request(UPDATE, token.encode())).json()
        for subject in (UPDATE, f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.UPDATE"):
            error = (await system.request(subject, older.encode())).json()["error"]
            assert error["description"] == "jwt update resulted in error - a more recently issued JWT is stored"
        assert (await system.request(f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.LOOKUP")).payload == newer.encode()


async def test_update_missed_during_a_router_restart_is_fetched_at_once() -> None:
    account = Issuer("account")
    claims = {"limits": UNLIMITED_ACCOUNT, "type": "account", "version": 2}
    older, newer = (OPERATOR.issue(account.public, claims, iat=issued_s) for issued_s in (1000, 2000))
    config = CONFIG.replace('interval: "1s"', 'interval: "1h"')
    async with AsyncExitStack() as stack:
        seed = await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=cluster_config() + config))
        client = await stack.enter_async_context(raw_client(seed))
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        assert "data" in (await system.request(UPDATE, older.encode())).json()
        config = cluster_config(routes=(seed.port("cluster"),)) + config
        other = await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=config))
        stored = other.folder / "jwt" / f"{account.public}.jwt"
        await eventually(stored.exists, what="the first synchronization")

        router = other.role_pid("nf-router")
        os.kill(router, signal.SIGSTOP)
        try:
            await eventually(lambda: are_stopped([router]), what="the router to stop")
            assert "data" in (await system.request(UPDATE, newer.encode())).json()
        finally:
            os.kill(router, signal.SIGKILL)
        await eventually(lambda: stored.read_text() == newer, what="the missed update")


async def test_preloaded_account_stays_deleted_after_a_reload_and_a_restart(tmp_path: Path) -> None:
    account = Issuer("account")
    config = full_resolver_config(OPERATOR, SYSTEM, more="allow_delete: true").replace("$FOLDER", str(tmp_path))
    config = config.partition("resolver_preload")[0]
    config += resolver_preload_config({key: account_jwt(key, OPERATOR) for key in (SYSTEM, account)})
    async with running_server(ServerKind.NATSFLEET, config=config) as server, raw_client(server) as client:
        system = await JetStreamClient(await connect_as(client, SYSTEM)).open()
        assert await can_connect(server, account)
        request = OPERATOR.issue(OPERATOR.public, {"accounts": [account.public]})
        assert "data" in (await system.request("$SYS.REQ.CLAIMS.DELETE", request.encode())).json()
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text(), what="the reload")
        assert not await can_connect(server, account)
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        assert not await can_connect(server, account)


async def test_cluster_learns_through_a_gateway_what_all_its_servers_have_missed(tmp_path: Path) -> None:
    added, deleted = Issuer("account"), Issuer("account")
    config = full_resolver_config(OPERATOR, SYSTEM, more='interval: "1s", allow_delete: true')
    request = OPERATOR.issue(OPERATOR.public, {"accounts": [deleted.public]}, iat=int(time.time()) + 60)
    east_files = {f"{deleted.public}.jwt.deleted": request, f"{added.public}.jwt": account_jwt(added, OPERATOR)}
    west_files = {f"{deleted.public}.jwt": account_jwt(deleted, OPERATOR)}
    async with AsyncExitStack() as stack:

        async def start(name: str, text: str, files: dict[str, str]) -> Server:
            (tmp_path / name / "jwt").mkdir(parents=True)
            for file, content in files.items():
                (tmp_path / name / "jwt" / file).write_text(content)
            text += config.replace("$FOLDER", str(tmp_path / name))
            return await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=text))

        def list_accounts(name: str) -> set[str]:
            return {path.stem for path in (tmp_path / name / "jwt").glob("*.jwt")}

        west = gateway_config(name="WEST")
        first = await start("first", cluster_config(name="WEST") + west, west_files)
        await start("second", cluster_config(name="WEST", routes=(first.port("cluster"),)) + west, {})
        await eventually(lambda: deleted.public in list_accounts("second"), what="the servers to answer each other")
        await start("east", gateway_config(name="EAST", remotes={"WEST": await gateway_port(first)}), east_files)
        await eventually(lambda: list_accounts("first") == list_accounts("second") == {SYSTEM.public, added.public})
        assert list_accounts("east") == {SYSTEM.public, added.public}
