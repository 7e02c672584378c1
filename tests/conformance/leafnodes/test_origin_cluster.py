"""Propagation of leafnode interest and messages over routes, tagged with the origin cluster."""

from __future__ import annotations

import json

from tests.conftest import Dial, StartServer
from tests.kit.leafnode_peer import LeafPeer, leaf_peer
from tests.kit.route_peer import RoutePeer, route_peer
from tests.kit.servers import ServerKind

CONFIG = """
server_name: hub
cluster { name: C, listen: "127.0.0.1:-1" }
leafnodes { listen: "127.0.0.1:-1" }
accounts { X { users: [{user: x, password: x}] } }
no_auth_user: x
"""
CAPABILITIES = {"lnoc": True, "lnocu": True, "ln": True}


async def read_interest(peer: RoutePeer, token: bytes, count: int) -> list[bytes]:
    """Return the next `count` interest lines that contain `token`."""
    return [await peer.interest(token) for _ in range(count)]


async def test_route_info_advertises_origin_support(shared_server: StartServer) -> None:
    async with route_peer(shared_server(CONFIG)) as peer:
        assert {name: peer.info.get(name) for name in CAPABILITIES} == CAPABILITIES
        assert len(peer.info["leafnode_urls"]) == 1


async def test_interest_carries_origin_cluster(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with route_peer(server) as peer, leaf_peer(server) as leaf:
        await peer.join("NAMED", **CAPABILITIES)
        await leaf.join("leaf", cluster="K")
        await leaf.send(b"LS+ o.a\r\nLS+ o.q g 2\r\nLS+ o.q g 3\r\nLS- o.q g\r\nLS- o.a\r\n")
        assert await read_interest(peer, b"o.a", 1) == [b"LS+ K X o.a"]
        assert await read_interest(peer, b"o.q", 3) == [b"LS+ K X o.q g 2", b"LS+ K X o.q g 3", b"LS- K X o.q g"]
        assert await read_interest(peer, b"o.a", 1) == [b"LS- K X o.a"]
        await leaf.send(b"LS+ o.left\r\n")
        assert await read_interest(peer, b"o.left", 1) == [b"LS+ K X o.left"]
    async with route_peer(server) as peer, leaf_peer(server) as leaf:
        await leaf.join("again", cluster="K")
        await leaf.send(b"LS+ o.before\r\n")
        await leaf.read_until_pong()
        await peer.send_handshake("LATER", **CAPABILITIES)
        assert await read_interest(peer, b"o.before", 1) == [b"LS+ K X o.before"]


async def test_disconnect_removes_interest(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with route_peer(server) as peer:
        await peer.join("PARTS", **CAPABILITIES)
        async with leaf_peer(server) as leaf:
            await leaf.join("leaf", cluster="K")
            await leaf.send(b"LS+ o.gone\r\n")
            assert await read_interest(peer, b"o.gone", 1) == [b"LS+ K X o.gone"]
        assert await read_interest(peer, b"o.gone", 1) == [b"LS- K X o.gone"]


async def test_standalone_leafnode_uses_placeholder_origin(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with route_peer(server) as new, route_peer(server) as old, leaf_peer(server) as leaf:
        await new.join("NEW", **CAPABILITIES)
        await old.join("OLD", lnoc=True, lnocu=True)
        await leaf.join("leaf")
        await leaf.send(b"LS+ o.n\r\nLS- o.n\r\n")
        assert await read_interest(new, b"o.n", 2) == [b"LS+ _ X o.n", b"LS- _ X o.n"]
        assert await read_interest(old, b"o.n", 2) == [b"RS+ X o.n", b"RS- X o.n"]


async def test_legacy_route_gets_plain_interest(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with route_peer(server) as peer, leaf_peer(server) as leaf:
        await leaf.join("again", cluster="K")
        await leaf.send(b"LS+ o.mq g 2\r\n")
        await leaf.read_until_pong()
        await peer.send_handshake("PLAIN")
        assert await read_interest(peer, b"o.mq", 1) == [b"RS+ X o.mq g 2"]
        await leaf.send(b"LS+ o.m\r\nLS- o.m\r\n")
        assert await read_interest(peer, b"o.m", 2) == [b"RS+ X o.m", b"RS- X o.m"]


async def test_messages_carry_origin_cluster(shared_server: StartServer, server_kind: ServerKind) -> None:
    server = shared_server(CONFIG)
    async with route_peer(server) as peer, leaf_peer(server) as leaf, leaf_peer(server) as standalone:
        await peer.join("HEARS", **CAPABILITIES)
        await peer.send(b"RS+ X m.a\r\nRS+ X m.q g 1\r\n")
        await peer.read_until_pong()
        await leaf.join("leaf", cluster="K")
        await leaf.send(b"LMSG m.a 1\r\n1\r\n")
        assert await peer.message() == (b"LMSG K X m.a 0 1", b"1")
        await leaf.send(b"LMSG m.a rep 1\r\n2\r\n")
        assert await peer.message() == (b"LMSG K X m.a rep 0 1", b"2")
        await leaf.send(b"LMSG m.q + rep g 1\r\n3\r\n")
        assert await peer.message() == (b"LMSG K X m.q + rep g 0 1", b"3")
        await leaf.send(b"LMSG m.q | g 1\r\n4\r\n")
        assert await peer.message() == (b"LMSG K X m.q | g 0 1", b"4")
        await leaf.send(b"HMSG m.a rep 12 13\r\nNATS/1.0\r\n\r\n5\r\n")
        assert await peer.message() == (b"LMSG K X m.a rep 12 13", b"NATS/1.0\r\n\r\n5")
        await standalone.join("lone")
        await standalone.send(b"LMSG m.a 1\r\n6\r\n")
        # nats-server names the origin `_` from 2.15.4 on.
        line = b"LMSG _ X m.a 0 1" if server_kind is ServerKind.NATSFLEET else b"RMSG X m.a 1"
        assert await peer.message() == (line, b"6")


async def test_traffic_is_not_echoed_to_origin_cluster(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with route_peer(server) as peer, leaf_peer(server) as own, leaf_peer(server) as other:
        await peer.join("TELLS", **CAPABILITIES)
        await own.join("own", cluster="K")
        await other.join("other", cluster="M")
        await peer.send(b"LS+ K X t.k\r\nLS+ _ X t.n\r\n")
        assert await other.interest(b"t.k") == b"LS+ t.k"
        assert await other.interest(b"t.n") == b"LS+ t.n"
        assert await own.interest(b"t.n") == b"LS+ t.n"
        for leaf in (own, other):
            await leaf.send(b"LS+ s.>\r\n")
            await leaf.read_until_pong()
        await peer.send(b"LMSG K X s.1 0 1\r\n1\r\nRMSG X s.2 1\r\n2\r\n")
        assert await other.message() == (b"LMSG s.1 1", b"1")
        assert await own.message() == (b"LMSG s.2 1", b"2")
        await peer.send(b"LS- K X t.k\r\nLS- _ X t.n\r\n")
        assert await other.interest(b"t.k") == b"LS- t.k"
        assert await own.interest(b"t.n") == b"LS- t.n"


async def test_remote_leafnode_queue_members_are_last_resort(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server)
    async with route_peer(server) as peer, route_peer(server) as behind:
        await peer.join("BESIDE", **CAPABILITIES)
        await behind.join("BEHIND", **CAPABILITIES)
        await behind.send(b"LS+ _ X last g 9\r\nLS+ K X last g 9\r\n")
        await behind.read_until_pong()
        await peer.send(b"RS+ X last g 1\r\n")
        await peer.read_until_pong()
        for _ in range(20):
            await client.send(b"PUB last 1\r\nz\r\n")
            assert await peer.message() == (b"RMSG X last | g 1", b"z")
        await peer.send(b"RS- X last g\r\n")
        await peer.read_until_pong()
        await client.send(b"PUB last 1\r\ny\r\n")
        assert await behind.message() == (b"RMSG X last | g 1", b"y")


async def test_leafnode_urls_track_cluster_membership(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with leaf_peer(server) as leaf:
        await leaf.join("leaf", cluster="K")
        own = leaf.info["leafnode_urls"]
        async with route_peer(server) as peer:
            await peer.join("TELLS", leafnode_urls=["10.0.0.9:7422"], **CAPABILITIES)
            assert await read_leafnode_urls(leaf) == sorted([*own, "10.0.0.9:7422"])
        assert await read_leafnode_urls(leaf) == own


async def read_leafnode_urls(leaf: LeafPeer) -> list[str]:
    """Return the sorted leafnode URLs of the next INFO."""
    while not (line := await leaf.line()).startswith(b"INFO "):
        assert line
    info = json.loads(line[5:])
    assert "connect_info" not in info and "nonce" not in info
    return sorted(info["leafnode_urls"])
