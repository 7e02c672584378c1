"""JWT users behind proxies, and the exposure of bearer tokens."""

from __future__ import annotations

import signal

from tests.kit.eventually import eventually
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config, user_jwt
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.servers import ServerKind, running_server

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
