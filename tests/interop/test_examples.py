"""The programs in examples/ that issue users, run as a user would run them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from tests.conftest import Dial
from tests.kit.jetstream import JetStreamClient
from tests.kit.jwts import Issuer, account_jwt, format_creds_file, operator_config, resolver_preload_config, user_jwt
from tests.kit.nsc import connect_options
from tests.kit.raw_client import RawClient
from tests.kit.servers import REPOSITORY, Server, ServerKind, running_server

OPERATOR, USER = Issuer("operator"), Issuer("user")
APP, SIGNER, SIGNUP = (Issuer("account") for _ in range(3))
CONFIG = operator_config(OPERATOR) + resolver_preload_config(
    {APP: account_jwt(APP, OPERATOR, signing_keys=[SIGNER.public]), SIGNUP: account_jwt(SIGNUP, OPERATOR)}
)
TIMEOUT_S = 30.0


def command(program: str, *args: str | Path) -> list[str | Path]:
    return [sys.executable, REPOSITORY / "examples" / program, *args]


def write(path: Path, text: str) -> Path:
    path.write_text(text)
    return path


def signing_flags(folder: Path) -> list[str | Path]:
    return ["--account", APP.public, "--signing-key", write(folder / "signer.nk", f"{SIGNER.seed}\n")]


def url(server: Server) -> str:
    return f"nats://127.0.0.1:{server.client_port}"


async def connect(server: Server, dial: Dial, creds: Path) -> RawClient:
    client: RawClient = await dial(server)
    return await client.connect(**connect_options(client, creds))


@asynccontextmanager
async def signup_service(folder: Path, *args: str | Path) -> AsyncIterator[None]:
    tokens = write(folder / "tokens.json", '{"alice": "secret"}')
    service = command("signup_service.py", *signing_flags(folder), "--tokens", tokens, *args)
    process = await trio.lowlevel.open_process(service, stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        with trio.fail_after(TIMEOUT_S):
            assert (await process.stdout.receive_some()).startswith(b"Listening")
        yield
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()


async def sign_up(token: str, *args: str | Path) -> subprocess.CompletedProcess[bytes]:
    client, environment = command("signup_client.py", "alice", *args), os.environ | {"SIGNUP_TOKEN": token}
    with trio.fail_after(TIMEOUT_S):
        return await trio.run_process(client, env=environment, capture_stderr=True, check=False)


async def observe_app(server: Server, dial: Dial, folder: Path) -> RawClient:
    observer = await connect(server, dial, write(folder / "app.creds", format_creds_file(USER, user_jwt(USER, APP))))
    await observer.subscribe("users.>")
    await observer.ping_pong()
    return observer


async def test_issued_user_has_its_permissions_and_lifetime(
    server_kind: ServerKind, dial: Dial, tmp_path: Path
) -> None:
    async def issue(*args: str) -> Path:
        program = command("issue_user.py", "alice", *signing_flags(tmp_path), *args)
        return write(tmp_path / "alice.creds", (await trio.run_process(program, capture_stdout=True)).stdout.decode())

    async with running_server(server_kind, config=CONFIG) as server:
        observer = await observe_app(server, dial, tmp_path)
        alice = await connect(server, dial, await issue("--publish", "users.alice"))
        await alice.send(b"PUB users.bob 0\r\n\r\nPUB users.alice 0\r\n\r\n")
        await alice.expect_err('Permissions Violation for Publish to "users.bob"')
        assert (await observer.expect_message()).subject == "users.alice"

        creds = await issue("--lifetime=-5")
        expired: RawClient = await dial(server)
        await expired.send_connect(**connect_options(expired, creds))
        await expired.expect_err_and_close("Authorization Violation")


async def test_signup_in_an_account_of_its_own(server_kind: ServerKind, dial: Dial, tmp_path: Path) -> None:
    restricted = user_jwt(USER, SIGNUP, pub={"allow": ["signup"]}, sub={"allow": ["_INBOX.>"]})
    shared = write(tmp_path / "shared.creds", format_creds_file(USER, restricted))
    own = write(tmp_path / "service.creds", format_creds_file(USER, user_jwt(USER, SIGNUP)))
    async with (
        running_server(server_kind, config=CONFIG) as server,
        signup_service(tmp_path, "--server", url(server), "--creds", own),
    ):
        observer = await observe_app(server, dial, tmp_path)
        stranger = await JetStreamClient(await connect(server, dial, shared)).open()
        mistyped = json.dumps({"name": "alice", "token": "secret", "key": APP.public}).encode()
        for body in (b"", b"[]", b"\xff", mistyped):
            assert "expected JSON" in (await stranger.request("signup", body)).json()["error"]
        refused = await sign_up("wrong", "--server", url(server), "--creds", shared)
        assert (refused.returncode, refused.stderr) == (1, b"Sign-up failed: unknown name or wrong token\n")

        accepted = await sign_up("secret", "--server", url(server), "--creds", shared)
        assert accepted.returncode == 0, accepted.stderr
        assert (await observer.expect_message()).subject == "users.alice.hello"


async def test_signup_on_a_server_without_authentication(server_kind: ServerKind, dial: Dial, tmp_path: Path) -> None:
    async with (
        running_server(server_kind, config=CONFIG) as server,
        running_server(server_kind) as open_server,
        signup_service(tmp_path, "--server", url(open_server)),
    ):
        observer = await observe_app(server, dial, tmp_path)
        accepted = await sign_up("secret", "--server", url(server), "--signup-server", url(open_server))
        assert accepted.returncode == 0, accepted.stderr
        assert (await observer.expect_message()).subject == "users.alice.hello"
