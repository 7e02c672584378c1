"""JWT users behind proxies, and the exposure of bearer tokens."""

from __future__ import annotations

import signal

import pytest

from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.servers import ServerKind, running_server
from tests.kit.websocket_client import websocket_client

OPERATOR, SYSTEM, APP, USER = Issuer("operator"), Issuer("account"), Issuer("account"), Issuer("user")
BEARER = user_jwt(USER, APP, bearer_token=True)
CONFIG = (
    operator_config(OPERATOR, system_account=SYSTEM.public)
    + resolver_preload_config({account: account_jwt(account, OPERATOR) for account in (SYSTEM, APP)})
    + 'leafnodes { listen: "127.0.0.1:-1", compression: off }\n'
    + 'websocket { listen: "127.0.0.1:-1", no_tls: true }\n'
)


async def test_reload_closes_leafnode_of_removed_proxy(server_kind: ServerKind) -> None:
    proxy, trusted = Issuer("user"), CONFIG + "proxies { trusted: [ { key: %s } ] }\n"
    async with running_server(server_kind, config=trusted % proxy.public) as server, leaf_peer(server) as leaf:
        await leaf.send_connect(jwt=BEARER, proxy_sig=proxy.sign(leaf.info["nonce"]))
        assert (await leaf.line()).startswith(b"INFO ")
        server.write_config(trusted % Issuer("user").public)
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Leafnode connection closed: Proxy Not Trusted" in server.log_text())


FORWARDED = {"X-Forwarded-For": "192.0.2.7"}
LOOPBACK_USER = user_jwt(USER, APP, bearer_token=True, src=["127.0.0.0/8"])


@pytest.mark.parametrize("path", ["/", "/leafnode"])
async def test_forwarded_address_does_not_satisfy_src(server_kind: ServerKind, path: str) -> None:
    async with (
        running_server(server_kind, config=CONFIG) as server,
        websocket_client(server, path=path, headers=FORWARDED) as client,
    ):
        await client.send_connect(jwt=user_jwt(USER, APP, bearer_token=True, src=["192.0.2.0/24"]))
        await client.expect_err("Authorization Violation")


async def test_socket_address_satisfies_src_across_reload_and_second_connect(server_kind: ServerKind) -> None:
    async with (
        running_server(server_kind, config=CONFIG) as server,
        websocket_client(server, headers=FORWARDED) as client,
    ):
        await client.connect(jwt=LOOPBACK_USER)
        server.write_config(CONFIG + "max_payload: 4096\n")  # changed limits revalidate every JWT
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        await client.connect(jwt=LOOPBACK_USER)
