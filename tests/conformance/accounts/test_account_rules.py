"""Token positions, cluster-scoped mappings, and imports from accounts that arrive later."""

from __future__ import annotations

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.clusters import cluster_config, wait_for_delivery
from tests.kit.jwts import Issuer
from tests.kit.servers import ServerKind, expect_start_failure
from tests.kit.tenants import full_resolver, log_in, log_in_to_system, push

FULL_RESOLVER = full_resolver({})
MAPPINGS = """
mappings {
  here: [{ dest: scoped, weight: 100%, cluster: C }, { dest: fallback, weight: 100% }]
  elsewhere: [{ dest: scoped, weight: 100%, cluster: OTHER }, { dest: fallback, weight: 100% }]
}
"""


def test_token_position_refuses_another_account_name(server_kind: ServerKind) -> None:
    config = """accounts {
        A { exports: [{ stream: "own.*.>", account_token_position: 2 }] }
        B { imports: [{ stream: { account: A, subject: "own.C.>" } }] }
    }"""
    code, output = expect_start_failure(server_kind, config=config)
    assert code == 1 and "stream import not authorized" in output


@pytest.mark.parametrize(("published", "delivered"), [("here", "scoped"), ("elsewhere", "fallback")])
async def test_cluster_scoped_mapping(shared_server: StartServer, login: Dial, published: str, delivered: str) -> None:
    client = await login(shared_server(cluster_config(name="C") + MAPPINGS))
    await client.send(f"SUB * 1\r\nPUB {published} 0\r\n\r\n".encode())
    assert (await client.expect_message()).subject == delivered


async def test_import_starts_once_the_exporter_is_pushed(shared_server: StartServer, dial: Dial) -> None:
    """The import of the private export stays inactive, because it has no activation token."""
    server, importer, exporter = shared_server(FULL_RESOLVER), Issuer("account"), Issuer("account")
    system = await log_in_to_system(await dial(server))
    imports = [{"account": exporter.public, "subject": name, "type": "stream"} for name in ("public", "private")]
    await push(system, importer, imports=imports)
    subscriber = await log_in(await dial(server), importer)
    await subscriber.subscribe("private")
    exports = [{"subject": "public", "type": "stream"}, {"subject": "private", "type": "stream", "token_req": True}]
    await push(system, exporter, exports=exports)
    publisher = await log_in(await dial(server), exporter)
    await wait_for_delivery(publisher, subscriber, "public")
    await publisher.publish("private")
    await subscriber.ping_pong()
