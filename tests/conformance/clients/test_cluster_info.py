"""Asynchronous INFO updates when servers join or leave the cluster."""

from __future__ import annotations

from tests.conftest import Dial
from tests.kit.servers import Server, ServerKind, running_server

SEED = 'cluster { name: conformance, listen: "127.0.0.1:-1" }'


def build_peer_config(seed: Server) -> str:
    return f"""
    cluster {{ name: conformance, listen: "127.0.0.1:-1", routes: ["nats://127.0.0.1:{seed.port("cluster")}"] }}
    """


async def test_connect_urls_track_cluster_membership(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=SEED) as seed:
        own = f"127.0.0.1:{seed.client_port}"
        c, old = await dial(seed), await dial(seed)
        assert "connect_urls" not in c.info
        await c.connect(protocol=1)
        await old.connect(protocol=0)
        async with running_server(ServerKind.NATS_SERVER, config=build_peer_config(seed)) as peer:
            other = f"127.0.0.1:{peer.client_port}"
            info = await c.expect_info(cluster="conformance")
            assert info["connect_urls"][0] == own
            assert set(info["connect_urls"]) == {own, other}
            assert "ldm" not in info and "connect_info" not in info
        info = await c.expect_info()
        assert info.get("connect_urls", []) == [own]
        await old.ping_pong()
