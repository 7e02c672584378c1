"""The example service in `examples/auth_callout.py`, run as a user would run it."""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

import bcrypt
import pytest
import trio

from tests.conftest import Dial
from tests.kit.auth_callout import ISSUER, VIOLATION, XKEY, OperatorCallout, callout_config, user_info
from tests.kit.eventually import eventually
from tests.kit.jwts import format_creds_file, user_jwt
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.warm_starts import REPOSITORY


@asynccontextmanager
async def running_example(folder: Path, *, url: str, account: str, files: dict[str, str]) -> AsyncIterator[None]:
    """Run the service for the user alice. `files` maps each flag to the content of the file that it names."""
    password = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode()
    alice = {"password": password, "account": account, "permissions": {"pub": {"deny": ["no"]}}}
    command = [sys.executable, str(REPOSITORY / "examples" / "auth_callout.py"), "--server", url]
    for flag, content in {"users": json.dumps({"alice": alice}), **files}.items():
        (folder / flag).write_text(content + "\n")
        command += [f"--{flag}", str(folder / flag)]
    log = folder / "log"
    with log.open("wb") as output:
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(trio.run_process, command, stderr=output))
            try:
                await eventually(lambda: "ready" in log.read_text(), within_s=30, what="the service")
                yield
            finally:
                print(log.read_text())
                nursery.cancel_scope.cancel()


async def check_logins(server: Server, dial: Dial, *, account: str) -> None:
    alice = await (await dial(server)).connect(user="alice", **{"pass": "secret"})
    info = await user_info(alice)
    assert (info["user"], info["account"]) == ("alice", account)
    await alice.send(b"PUB no 0\r\n\r\n")
    await alice.expect_err('Permissions Violation for Publish to "no"')
    for user, password in (("alice", "wrong"), ("mallory", "")):
        client = await dial(server)
        await client.send_connect(user=user, **{"pass": password})
        await client.expect_err_and_close(VIOLATION)
    await eventually(lambda: server.log_text().count("returned an error: wrong user name or password") == 2)


@pytest.mark.parametrize("sealed", [False, True], ids=["plain", "sealed"])
async def test_configuration_mode(server_kind: ServerKind, dial: Dial, tmp_path: Path, sealed: bool) -> None:
    async with running_server(
        server_kind, config=callout_config(callout=f"xkey: {XKEY.public}" if sealed else "")
    ) as server:
        url = f"nats://service:service@127.0.0.1:{server.client_port}"
        files = {"issuer": ISSUER.seed} | ({"xkey": XKEY.seed} if sealed else {})
        async with running_example(tmp_path, url=url, account="APP", files=files):
            await check_logins(server, dial, account="APP")


async def test_operator_mode(server_kind: ServerKind, dial: Dial, tmp_path: Path) -> None:
    setup = OperatorCallout(sealed=True)
    creds = format_creds_file(setup.service_user, user_jwt(setup.service_user, setup.auth))
    files = {"issuer": setup.auth.seed, "xkey": XKEY.seed, "creds": creds, "account-key": setup.app.seed}
    async with running_server(server_kind, config=setup.config() + f'default_sentinel: "{setup.sentinel}"') as server:
        url = f"nats://127.0.0.1:{server.client_port}"
        async with running_example(tmp_path, url=url, account=setup.app.public, files=files):
            await check_logins(server, dial, account=setup.app.public)
