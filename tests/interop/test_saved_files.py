"""Configurations, JWTs, credentials and keys work as Windows editors and shells save them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from natsfleet.shared.config.errors import ConfigError
from tests.kit.certificates import CertificateAuthority
from tests.kit.config_files import FILE, load
from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, format_creds_file, operator_jwt, resolver_preload_config, user_jwt
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, find_natsfleet, running_server

OPERATOR, SYSTEM, USER = Issuer("operator"), Issuer("account"), Issuer("user")
OPERATOR_JWT = operator_jwt(OPERATOR, system_account=SYSTEM.public)
CREDS = format_creds_file(USER, user_jwt(USER, SYSTEM))
FILES = {
    FILE: 'server_name: café\noperator: "./operator.jwt"\n# comment\ninclude more.conf\nserver_tags: [\na\nb\n]\n',
    "more.conf": "max_payload: 2MB\ndebug: true\nleafnodes {\nport: 7422\n}\n",
    "./operator.jwt": f"-----BEGIN NATS OPERATOR JWT-----\n{OPERATOR_JWT}\n------END NATS OPERATOR JWT------\n",
}


def as_saved(text: str, encoding: str) -> bytes:
    """Encode with a byte order mark, CRLF and trailing spaces."""
    return ("\ufeff" + text.replace("\n", " \t\r\n")).encode(encoding)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_options_and_digest_do_not_depend_on_the_encoding(encoding: str) -> None:
    saved = load("", files={name: as_saved(text, encoding) for name, text in FILES.items()})
    assert saved == replace(load("", files=FILES), files=saved.files)  # a rollback needs the bytes as they were saved
    assert (saved.options.server_name, saved.options.operators.jwts) == ("café", (OPERATOR_JWT,))


@pytest.mark.parametrize("name", FILES)
def test_utf16_without_a_mark_is_named_as_the_cause(name: str) -> None:
    with pytest.raises(ConfigError, match=f"{re.escape(name)}: the file looks like UTF-16"):
        load("", files=FILES | {name: FILES[name].encode("utf-16-le")})


async def test_leafnode_and_admin_command_read_utf16_files(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    server, client = authority.issue_server(), authority.issue("client")
    texts = {"creds": CREDS, "ca": authority.ca_file.read_text()}
    texts |= {"cert": client.cert_file.read_text(), "key": client.key_file.read_text()}
    for name, text in texts.items():
        (tmp_path / name).write_bytes(as_saved(text, "utf-16-le"))
    config = f"""
        server_name: hub, operator: {OPERATOR_JWT}, resolver: MEM, leafnodes {{ listen: "127.0.0.1:-1" }}
        tls {{ cert_file: {server.cert_file}, key_file: {server.key_file}, ca_file: {authority.ca_file}, verify: true }}
        {resolver_preload_config({SYSTEM: account_jwt(SYSTEM, OPERATOR)})}
    """
    async with running_server(ServerKind.NATSFLEET, config=config, monitoring=True) as hub:
        flags = [f"--server=tls://127.0.0.1:{hub.client_port}", *(f"--{name}={tmp_path / name}" for name in texts)]
        await trio.run_process([find_natsfleet(), "admin", "check", "hub", *flags])
        remote = f'{{ url: "leafnode://127.0.0.1:{leaf_port(hub)}", credentials: "{tmp_path / "creds"}" }}'

        async def is_connected() -> bool:
            return bool((await get(hub, "/leafz")).json()["leafs"])

        async with running_server(ServerKind.NATSFLEET, config=f"leafnodes {{ remotes: [{remote}] }}"):
            await eventually(is_connected, what="the leafnode connection")
