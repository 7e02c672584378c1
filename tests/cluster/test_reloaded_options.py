"""A reload that is accepted takes effect in every role, and not only in the router."""

import msgspec

from natsfleet.shared.backup.requests import HEADROOM_BYTES, Fragment
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from tests.conformance.auth.test_full_resolver import (
    DELETE,
    OPERATOR,
    SYSTEM,
    UPDATE,
    build_delete_request,
    connect_system,
    send_request,
)
from tests.conformance.leafnodes.test_reload import reload
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.jwts import Issuer, account_jwt, full_resolver_config
from tests.kit.servers import ServerKind, running_server
from tests.kit.system_client import system_client

OURS = ServerKind.NATSFLEET
SYSTEM_USER = "accounts { $SYS { users: [{user: sys, password: sys}] } }\n"


async def test_streams_are_placed_by_reloaded_tags(tmp_path):
    async with jetstream_cluster(tmp_path, tags={"n2": "old"}) as cluster, cluster.client("n1") as js:
        server = cluster.servers["n2"]
        config = server.config_path.read_text().removeprefix(server.fixed_lines)
        assert "Reloaded: tags" in await reload(server, config.replace("[old]", "[new]"))
        created = await eventually(lambda: js.try_api("STREAM.CREATE.S", name="S", placement={"tags": ["new"]}))
        assert created["cluster"]["leader"] == "n2"
        await js.expect_api_error("STREAM.CREATE.T", 10005, name="T", placement={"tags": ["old"]})


async def test_jsz_is_selected_by_reloaded_tags():
    config = JETSTREAM + SYSTEM_USER
    async with running_server(OURS, config=config + "server_tags: [old]") as server, system_client(server) as system:
        await reload(server, config + "server_tags: [new]")
        response = await system.request("$SYS.REQ.SERVER.PING.JSZ", b'{"tags": ["new"]}')
        assert response["server"]["tags"] == ["new"]


async def test_import_takes_a_batch_once_a_reload_has_raised_max_payload():
    fragment = msgspec.msgpack.encode(Fragment(0, HEADROOM_BYTES + (2 << 20), b""))
    async with running_server(OURS, config=JETSTREAM) as server, jetstream_client(server) as js:
        await js.create_stream("S", metadata={STAGED_KEY: ""})
        assert b"raise max_payload" in (await js.request("$JS.API.STREAM.IMPORT.S", fragment)).payload
        await reload(server, JETSTREAM + "max_payload: 4MB")
        async with jetstream_client(server) as later:
            assert "error" not in (await later.request("$JS.API.STREAM.IMPORT.S", fragment)).json()


async def test_resolver_applies_reloaded_options(dial):
    before = full_resolver_config(OPERATOR, SYSTEM, more="allow_delete: true, limit: 2")
    after = before.replace("limit: 2", "limit: 3, hard_delete: true") + "server_tags: [new]"
    first, second = Issuer("account"), Issuer("account")
    async with running_server(OURS, config=before) as server:
        system = await connect_system(server, dial)
        assert "data" in await send_request(system, UPDATE, account_jwt(first, OPERATOR))
        assert "error" in await send_request(system, UPDATE, account_jwt(second, OPERATOR))
        assert "Reloaded server configuration" in await reload(server, after)
        response = (await system.request(UPDATE, account_jwt(second, OPERATOR).encode())).json()
        assert "data" in response
        assert response["server"]["tags"] == ["new"]
        assert "data" in await send_request(system, DELETE, build_delete_request(OPERATOR, first))
        assert [path.name for path in (server.folder / "jwt").iterdir() if first.public in path.name] == []
