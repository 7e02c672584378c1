"""The `nats` CLI with a credentials file, against a server in operator mode."""

from __future__ import annotations

from pathlib import Path

from tests.conftest import StartServer
from tests.kit.jwts import Issuer, account_jwt, format_creds_file, operator_config, resolver_preload_config, user_jwt
from tests.kit.servers import Server
from tests.kit.tools import Tool

OPERATOR, SYSTEM, APP, USER, ADMIN = (Issuer(kind) for kind in ("operator", "account", "account", "user", "user"))
CONFIG = f"""
server_name: trusting
jetstream {{ store_dir: $FOLDER/js }}
{operator_config(OPERATOR, system_account=SYSTEM.public)}
{
    resolver_preload_config(
        {
            SYSTEM: account_jwt(SYSTEM, OPERATOR, name="SYS"),
            APP: account_jwt(APP, OPERATOR, name="APP", limits={"mem_storage": 0, "disk_storage": -1, "streams": 1}),
        }
    )
}
"""


def nats(server: Server, home: Path, user: Issuer, jwt: str) -> Tool:
    """Return the `nats` CLI configured with this user's credentials."""
    (home / "user.creds").write_text(format_creds_file(user, jwt))
    url = f"127.0.0.1:{server.client_port}"
    return Tool("nats", home=home, base_args=["--server", url, "--no-context", "--creds", str(home / "user.creds")])


async def test_account_stream_limit_is_enforced(shared_server: StartServer, tmp_path: Path) -> None:
    tool = nats(shared_server(CONFIG), tmp_path, USER, user_jwt(USER, APP))
    assert APP.public in (await tool.run("account", "info")).text
    await tool.run("stream", "add", "S", "--subjects", "s", "--defaults")
    await tool.run("pub", "s", "kept")
    assert "kept" in (await tool.run("stream", "get", "S", "1")).text
    rejected = await tool.run("stream", "add", "T", "--subjects", "t", "--defaults", fails=True)
    assert "maximum number of streams reached" in rejected.text


async def test_system_user_can_list_servers(shared_server: StartServer, tmp_path: Path) -> None:
    tool = nats(shared_server(CONFIG), tmp_path, ADMIN, user_jwt(ADMIN, SYSTEM))
    assert "trusting" in (await tool.run("server", "list", "1")).text
