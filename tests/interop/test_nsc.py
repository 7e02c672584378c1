"""The `nsc` walkthrough from the NATS documentation: create an operator, push accounts to a running server and
publish.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tools import Tool


class Operator:
    """An operator with a system account, stored by `nsc` in a private home directory."""

    def __init__(self, home: Path) -> None:
        dir_flags = [
            "--config-dir",
            str(home / "config"),
            "--data-dir",
            str(home / "stores"),
            "--keystore-dir",
            str(home / "keys"),
        ]
        self._nsc = Tool("nsc", home=home, base_args=dir_flags)
        self._home = home

    async def run(self, *args: str, fails: bool = False) -> str:
        """Run an `nsc` command and return its output."""
        return (await self._nsc.run(*args, fails=fails)).text

    async def config(self, *, allow_delete: bool = False) -> str:
        """Return the server configuration that `nsc` generates, with the resolver directory moved to `$FOLDER`."""
        generated = (await self._nsc.run("generate", "config", "--nats-resolver")).out
        assert "dir: './jwt'" in generated and "allow_delete: false" in generated, generated
        generated = generated.replace("dir: './jwt'", "dir: '$FOLDER/jwt'")
        return generated.replace("allow_delete: false", f"allow_delete: {str(allow_delete).lower()}")

    def creds_path(self, account: str, user: str) -> str:
        """Return the path of a user's credentials file."""
        (path,) = self._home.glob(f"keys/creds/*/{account}/{user}.creds")
        return str(path)


async def publish(server: Server, operator: Operator, *, fails: bool = False) -> str:
    """Publish as the walkthrough's user and return the CLI output."""
    credentials = operator.creds_path("TEST", "foo")
    nats = Tool(
        "nats", home=server.folder, base_args=["--server", f"127.0.0.1:{server.client_port}", "--creds", credentials]
    )
    return (await nats.run("pub", "hello", "world", fails=fails)).text


@pytest.fixture
async def operator(tmp_path: Path) -> Operator:
    instance = Operator(tmp_path)
    await instance.run("add", "operator", "-n", "DEMO", "--sys")
    return instance


async def test_push_and_prune_account(server_kind: ServerKind, operator: Operator) -> None:
    async with running_server(server_kind, config=await operator.config(allow_delete=True)) as server:
        await operator.run("edit", "operator", "--account-jwt-server-url", f"nats://127.0.0.1:{server.client_port}")
        await operator.run("add", "account", "-n", "TEST")
        await operator.run("add", "user", "-a", "TEST", "-n", "foo")
        assert "Authorization Violation" in await publish(server, operator, fails=True)

        assert "pushed to a total of 1 nats-server" in await operator.run("push", "-a", "TEST")
        assert "Published 5 bytes" in await publish(server, operator)
        assert 'pushed "SYS"' in await operator.run("push", "--all")

        await operator.run("delete", "account", "TEST", "--force")
        assert "pruned" in await operator.run("push", "--all", "--prune")
        assert "Authorization Violation" in await publish(server, operator, fails=True)
