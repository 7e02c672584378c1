"""Route permissions: `cluster { permissions { import, export } }`."""

from __future__ import annotations

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.clusters import cluster_config
from tests.kit.monitoring import get
from tests.kit.route_peer import RoutePeer, route_peer
from tests.kit.servers import ServerKind

ACCOUNTS = "accounts { X { users: [{user: x, password: x}] } }\nno_auth_user: x\n"
SUBSCRIBED = ("in.a", "in.>", "in.*", "in.secret", ">", "other", "*.a")
ADVERTISED = {
    'import: "in.>"': {"in.a", "in.>", "in.*", "in.secret"},
    'import: ["in.a", "oth*"]': {"in.a"},
    'import: { deny: "in.secret" }': {"in.a", "in.>", "in.*", ">", "other", "*.a"},
    'import: { allow: ["in.*", ">"], deny: ["*.a", "other"] }': {"in.>", "in.*", "in.secret", ">"},
    'export: "in.a"': set(SUBSCRIBED),
}
DELIVERED = {
    # The peer's subscriptions, and the subjects it should receive.
    'export: "out.>"': (("out.a", "out.>", "out.*", ">", "x", "*.a"), {"out.a", "out.secret", "out.b.c"}),
    'export: ["out.a"]': (("out.a", "out.>", ">"), {"out.a"}),
    'export: { deny: "out.secret" }': (("out.>", "out.secret", "x"), {"out.a", "out.b.c", "x"}),
    'export: { deny: "out.>" }': ((">", "out.a"), {"x"}),
    'import: "out.a"': ((">",), {"out.a", "out.secret", "out.b.c", "x"}),
}
PUBLISHED = ("out.a", "out.secret", "out.b.c", "x")


def config(permissions: str) -> str:
    return cluster_config(more=f"permissions {{ {permissions} }}") + ACCOUNTS


async def read_interest(peer: RoutePeer) -> set[str]:
    """Return the subjects in `SUBSCRIBED` that were advertised to the peer."""
    lines = [line.decode().split() for line in await peer.read_until_pong()]
    return {tokens[2] for tokens in lines if tokens[:2] == ["RS+", "X"]} & set(SUBSCRIBED)


@pytest.mark.parametrize("permissions", sorted(ADVERTISED))
async def test_import_filters_advertised_interest(shared_server: StartServer, login: Dial, permissions: str) -> None:
    server = shared_server(config(permissions))
    client = await login(server)
    async with route_peer(server) as early:
        await early.handshake()
        for sid, subject in enumerate(SUBSCRIBED):
            await client.subscribe(subject, sid=str(sid))
        await client.ping_pong()
        assert await read_interest(early) == ADVERTISED[permissions], "incremental interest"
    async with route_peer(server) as late:
        await late.send(b'CONNECT {"cluster":"C"}\r\n')
        await late.announce()
        assert await read_interest(late) == ADVERTISED[permissions], "initial interest"


@pytest.mark.parametrize("permissions", sorted(DELIVERED))
async def test_export_filters_messages(shared_server: StartServer, login: Dial, permissions: str) -> None:
    subscribed, expected = DELIVERED[permissions]
    server = shared_server(config(permissions))
    client = await login(server)
    async with route_peer(server) as peer:
        await peer.handshake()
        await peer.send(b"".join(b"RS+ X %s\r\n" % subject.encode() for subject in subscribed) + b"RS+ X x q 1\r\n")
        await peer.read_until_pong()
        for subject in PUBLISHED:
            await client.publish(subject, b"m")
        await client.ping_pong()
        lines = [line.decode().split() for line in await peer.read_until_pong()]
        assert {tokens[2] for tokens in lines if tokens[:2] == ["RMSG", "X"]} == expected


async def test_import_filters_inbound_messages(shared_server: StartServer, login: Dial) -> None:
    """nats-server relies on the peer to send only what it has been asked for."""
    server = shared_server(config('import: "in.>"'))
    client = await login(server)
    await client.subscribe("other")
    await client.subscribe("in.marker", sid="2")
    async with route_peer(server) as peer:
        await peer.handshake()
        await peer.send(b"RMSG X other 1\r\nm\r\nRMSG X in.marker 1\r\nm\r\n")
        if server.kind is ServerKind.NATS_SERVER:
            await client.expect(b"MSG other 1 1\r\nm\r\n")
        await client.expect(b"MSG in.marker 2 1\r\nm\r\n")


async def test_permissions_appear_in_info_and_routez(shared_server: StartServer) -> None:
    expected = {"import": {"allow": ["in.>"]}, "export": {"allow": ["out.*"], "deny": ["out.secret"]}}
    permissions = 'import: "in.>", export { allow: ["out.*"], deny: "out.secret" }'
    server = shared_server(config(permissions), monitoring=True)
    async with route_peer(server) as peer:
        assert {name: peer.info[name] for name in expected} == expected
        await peer.handshake(export={"allow": ["a"]})
        page = (await get(server, "/routez")).json()
        assert {name: page[name] for name in expected} == expected
        assert page["routes"][0]["export"] == {"allow": ["a"]} and "import" not in page["routes"][0]


async def test_request_crosses_a_route_that_forbids_its_reply_subject(shared_server: StartServer, login: Dial) -> None:
    """The permissions apply to subjects, so they stop only the response."""
    server = shared_server(config('import: { deny: "secret.>" }, export: { deny: "secret.>" }'))
    client = await login(server)
    async with route_peer(server) as peer:
        await peer.handshake()
        await peer.send(b"RS+ X remote\r\nRS+ X secret.theirs\r\n")
        await peer.read_until_pong()
        await client.subscribe("local")
        await client.subscribe("secret.ours", sid="2")
        await client.publish("remote", b"m", reply="secret.ours")
        await client.ping_pong()
        await peer.send(b"RMSG X local secret.theirs 1\r\nm\r\n")
        assert (await client.expect_message()).reply == "secret.theirs"
        await client.publish("secret.theirs", b"response")
        await client.ping_pong()
        lines = [line.split()[:4] for line in await peer.read_until_pong() if b"secret" in line]
        assert lines == [[b"RMSG", b"X", b"remote", b"secret.ours"]]
