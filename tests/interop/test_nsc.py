"""`nsc` with the memory resolver and over HTTP. The NATS resolver is in test_jwt_guide.py."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.kit.eventually import eventually
from tests.kit.nsc import Nsc
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tools import Tool


async def publish(server: Server, creds: Path, *, fails: bool = False) -> str:
    """Publish with the `nats` CLI and return its output."""
    flags = ["--server", f"127.0.0.1:{server.client_port}", "--creds", str(creds)]
    return (await Tool("nats", home=server.folder, base_args=flags).run("pub", "hello", "world", fails=fails)).text


@pytest.fixture
async def nsc(tmp_path: Path) -> Nsc:
    instance = Nsc(tmp_path / "admin")
    await instance.run("add operator -n DEMO --sys")
    return instance


async def add_user(nsc: Nsc) -> Path:
    """Add the account TEST with one user, and return the user's credentials."""
    await nsc.run("add account -n TEST")
    await nsc.run("add user -a TEST -n foo")
    return nsc.creds("TEST", "foo").rename(nsc.home / "foo.creds")


async def test_push_and_prune_account(server_kind: ServerKind, nsc: Nsc) -> None:
    async with running_server(server_kind, config=await nsc.resolver_config("$FOLDER/jwt")) as server:
        await nsc.run(f"edit operator --account-jwt-server-url nats://127.0.0.1:{server.client_port}")
        creds = await add_user(nsc)
        assert "Authorization Violation" in await publish(server, creds, fails=True)

        await nsc.push("-a TEST", servers=1)
        assert "Published 5 bytes" in await publish(server, creds)
        assert 'pushed "SYS"' in await nsc.run("push --all")

        await nsc.run("delete account TEST --force")
        assert "pruned" in await nsc.run("push --all --prune")
        assert "Authorization Violation" in await publish(server, creds, fails=True)


async def test_memory_resolver_follows_the_generated_configuration(server_kind: ServerKind, nsc: Nsc) -> None:
    async with running_server(server_kind, config=await nsc.run("generate config --mem-resolver")) as server:

        async def reload(count: int) -> None:
            server.write_config(await nsc.run("generate config --mem-resolver"))
            server.signal(signal.SIGHUP)
            await eventually(lambda: server.log_text().count("Reloaded server configuration") == count)

        creds = await add_user(nsc)
        await reload(1)
        assert "Published 5 bytes" in await publish(server, creds)
        await nsc.run("delete account TEST --force")
        await reload(2)
        assert "Authorization Violation" in await publish(server, creds, fails=True)


@pytest.mark.mixed
async def test_push_and_pull_over_http(server_kind: ServerKind, nsc: Nsc, tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    await nsc.run(f"edit operator --account-jwt-server-url http://{address}/jwt/v1")
    source = await nsc.resolver_config("$FOLDER/jwt") + f'fleet {{ account_server {{ listen: "{address}" }} }}'
    by_url = f'operator: "{await nsc.export("operator")}"\nresolver: URL(http://{address}/jwt/v1/accounts/)\n'
    async with (
        running_server(ServerKind.NATSFLEET, config=source),
        running_server(server_kind, config=by_url) as server,
    ):
        creds = await add_user(nsc)
        assert "Authorization Violation" in await publish(server, creds, fails=True)
        await nsc.run("push --all")
        assert "Published 5 bytes" in await publish(server, creds)

        team = Nsc(tmp_path / "team")
        await team.run(f"add operator -u http://{address}/jwt/v1/operator")
        await team.run("import account --file", await nsc.export("account -n TEST"))
        await nsc.run("edit account -n TEST --description changed")
        await nsc.run("push -a TEST")
        await team.run("pull --all")
        assert await team.describe("account -n TEST") == await nsc.describe("account -n TEST")

        # Without an operator key, nsc posts a new account at once, self-signed.
        assert "issuer is not trusted" in await team.run("add account -n UNSIGNED", fails=True)
