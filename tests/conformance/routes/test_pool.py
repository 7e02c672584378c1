"""Route pools and pinned accounts, tested with a fake peer."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack
from typing import Any

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.clusters import cluster_config
from tests.kit.eventually import eventually
from tests.kit.route_peer import RoutePeer, fake_route_listener, route_peer
from tests.kit.servers import Server, ServerKind, running_server

USERS = """
accounts {
    X { users: [{user: x, password: x}] }
    Y { users: [{user: y, password: y}] }
    P { users: [{user: p, password: p}] }
    $SYS { users: [{user: s, password: s}] }
}
"""
CONFIG = cluster_config() + USERS
PINNED = cluster_config(more="accounts: [P]") + USERS
UNPOOLED = cluster_config(more="pool_size: -1") + USERS
QUIET_S = 0.6
"""Time to wait before concluding that no more connections will arrive."""

SLOT_OF = {"x": 2, "y": 0}
"""The pool index of each user's account (FNV-1a modulo 3)."""

REJECTED = {
    "index": ({"route_pool_size": 3, "route_pool_idx": 7}, "Invalid route pool index: 7 - pool size is 3"),
    "negative index": ({"route_pool_size": 3, "route_pool_idx": -1}, "Invalid route pool index: -1 - pool size is 3"),
    "index of five": ({"route_pool_size": 5, "route_pool_idx": 5}, "Invalid route pool index: 5 - pool size is 5"),
    "unknown account": (
        {"route_pool_size": 3, "route_account": "ZZZ"},
        'Unable to lookup account "ZZZ": account missing',
    ),
    "unknown account without a pool": ({"route_account": "ZZZ"}, 'Unable to lookup account "ZZZ": account missing'),
    "unpinned account": ({"route_pool_size": 3, "route_account": "X"}, 'No route for account "X"'),
    "account without a pool": (
        {"route_account": "$SYS"},
        'Not possible to have a dedicated route for account "$SYS" between those servers',
    ),
}


async def connect_pool(
    stack: AsyncExitStack, server: Server, server_id: str, *, size: int = 3, **fields: Any
) -> list[RoutePeer]:
    """Connect a fake server with one route per pool slot."""
    peers = [await stack.enter_async_context(route_peer(server)) for _ in range(size)]
    for slot, peer in enumerate(peers):
        await peer.join(server_id, route_pool_size=size, route_pool_idx=slot, **fields)
    return peers


async def read_interest(peers: list[RoutePeer], token: bytes) -> dict[int, list[bytes]]:
    """Return the interest lines that contain `token`, by slot."""
    by_slot = {slot: await peer.read_until_pong() for slot, peer in enumerate(peers)}
    lines = {slot: [line for line in received if token in line.split()] for slot, received in by_slot.items()}
    return {slot: received for slot, received in lines.items() if received}


async def test_info_advertises_pool_size(shared_server: StartServer) -> None:
    async with route_peer(shared_server(CONFIG)) as peer:
        assert peer.info["route_pool_size"] == 3 and "route_pool_idx" not in peer.info
    async with route_peer(shared_server(UNPOOLED)) as peer:
        assert "route_pool_size" not in peer.info


async def test_pool_connects_serially_and_pinned_routes_in_parallel(server_kind: ServerKind) -> None:
    """nats-server opens the pinned routes with the first pooled route, and natsfleet with the second."""
    pinned_with_slot = 0 if server_kind is ServerKind.NATS_SERVER else 1
    async with fake_route_listener("PEER", route_pool_size=3) as listener:
        config = cluster_config(routes=(listener.port,), more="accounts: [P]") + USERS
        async with running_server(server_kind, config=config):
            for slot in range(3):
                accounts = ["", "$SYS", "P"] if slot == pinned_with_slot else [""]
                peers = [await listener.next(answers_pings=False) for _ in accounts]
                by_account = {peer.info.get("route_account", ""): peer for peer in peers}
                assert sorted(by_account) == accounts
                pooled = by_account.pop("")
                assert (pooled.info.get("route_pool_idx"), pooled.info["route_pool_size"]) == (slot or None, 3)
                for pinned in by_account.values():
                    await pinned.send(b"PONG\r\n")
                assert await listener.accept_all_within(QUIET_S) == [], "the next route must wait for the PONG"
                await pooled.send(b"PONG\r\n")
            assert await listener.accept_all_within(QUIET_S) == []


@pytest.mark.parametrize(("size", "slots"), [(1, 3), (5, 5)])
async def test_larger_pool_size_wins(server_kind: ServerKind, size: int, slots: int) -> None:
    async with fake_route_listener("PEER", route_pool_size=size) as listener:
        config = cluster_config(routes=(listener.port,)) + USERS
        async with running_server(server_kind, config=config):
            peers = [await listener.next() for _ in range(slots + 1)]
            pooled = [peer.info.get("route_pool_idx", 0) for peer in peers if "route_account" not in peer.info]
            assert pooled == list(range(slots))
            assert await listener.accept_all_within(QUIET_S) == []


async def test_unpooled_peer_gets_one_route(server_kind: ServerKind) -> None:
    async with fake_route_listener("PEER") as listener:
        config = cluster_config(routes=(listener.port,)) + USERS
        async with running_server(server_kind, config=config):
            # nats-server also opens a system account route, and closes it on learning that the peer has no pool.
            peers = [await listener.accept()]
            received = [await peers[0].read_until_pong()]
            with trio.move_on_after(2.5):
                while True:
                    peers.append(await listener.accept(within_s=10))
            received += [await peer.read_until_pong() for peer in peers[1:]]
            accepted = [lines for lines in received if not any(line.startswith(b"-ERR") for line in lines)]
            assert len(accepted) == 1 and len(peers) <= 2
            [info] = [json.loads(line[5:]) for line in accepted[0] if line.startswith(b"INFO ")]
            assert "route_pool_idx" not in info and "route_account" not in info


async def test_lost_route_is_reconnected(server_kind: ServerKind) -> None:
    async with fake_route_listener("PEER", route_pool_size=3) as listener:
        config = cluster_config(routes=(listener.port,)) + USERS
        async with running_server(server_kind, config=config):
            peers = [await listener.next() for _ in range(4)]
            [lost] = [peer for peer in peers if peer.info.get("route_pool_idx") == 1]
            await lost.close()
            again = await listener.next()
            assert again.info["route_pool_idx"] == 1
            [system] = [peer for peer in peers if "route_account" in peer.info]
            await system.close()
            assert (await listener.next()).info["route_account"] == "$SYS"
            for peer in peers:
                if peer not in (lost, system):
                    assert not [line for line in await peer.read_until_pong() if line.startswith(b"-ERR")]


async def test_accepting_peer_cannot_set_pool_index(server_kind: ServerKind) -> None:
    async with fake_route_listener("PEER", route_pool_size=3, route_pool_idx=2) as listener:
        config = cluster_config(routes=(listener.port,), more="pool_size: 3") + "no_system_account: true\n"
        async with running_server(server_kind, config=config):
            peer = await listener.accept()
            lines = [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]
            assert lines == [b"-ERR 'Route pool index should not be set but is set to 2'"]


@pytest.mark.parametrize("case", sorted(REJECTED))
async def test_invalid_index_or_account_is_rejected(shared_server: StartServer, case: str) -> None:
    fields, text = REJECTED[case]
    async with route_peer(shared_server(CONFIG)) as peer:
        await peer.send_handshake("LOST", **fields)
        assert [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")] == [
            f"-ERR '{text}'".encode()
        ]


async def test_unpooled_server_rejects_pinned_route(shared_server: StartServer) -> None:
    text = b"-ERR 'Not possible to have a dedicated route for account \"$SYS\" between those servers'"
    async with route_peer(shared_server(UNPOOLED)) as peer:
        await peer.send_handshake("LOST", route_pool_size=3, route_account="$SYS")
        assert [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")] == [text]


async def test_interest_uses_account_slot(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    async with AsyncExitStack() as stack:
        peers = await connect_pool(stack, server, "SLOTS")
        for user, slot in SLOT_OF.items():
            client = await login(server, user=user, **{"pass": user})
            await client.subscribe(f"slot.{user}")
            await client.subscribe(f"slot.{user}", sid="2", queue="q")
            await client.ping_pong()
            token = f"slot.{user}".encode()
            account = user.upper().encode()
            lines = [b"RS+ %s %s" % (account, token), b"RS+ %s %s q 1" % (account, token)]
            assert await read_interest(peers, token) == {slot: lines}


async def test_account_slot_ignores_peer_pool_size(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server, user="x", **{"pass": "x"})
    await client.subscribe("five.here")
    await client.ping_pong()
    async with AsyncExitStack() as stack:
        peers = [await stack.enter_async_context(route_peer(server)) for _ in range(5)]
        received: dict[int, list[bytes]] = {}
        for slot, peer in enumerate(peers):
            connect = b'CONNECT {"cluster":"C"}\r\nINFO {"server_id":"FIVE","cluster":"C","route_pool_size":5,'
            await peer.send(connect + b'"route_pool_idx":%d}\r\n' % slot)
            received[slot] = await peer.read_until_pong()
        assert [slot for slot, lines in received.items() if b"RS+ X five.here" in lines] == [2]
        await peers[4].send(b"RS+ X five.there\r\n")
        await peers[4].read_until_pong()
        await client.publish("five.there", b"z")
        assert await peers[4].message() == (b"RMSG X five.there 1", b"z")


async def test_message_uses_route_of_interest(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server, user="x", **{"pass": "x"})
    async with AsyncExitStack() as stack:
        peers = await connect_pool(stack, server, "BACK")
        for slot, peer in enumerate(peers):
            await peer.send(b"RS+ X back.%d\r\nRS+ X back.q%d q 1\r\n" % (slot, slot))
            await peer.read_until_pong()
        for slot, peer in enumerate(peers):
            await client.send(b"PUB back.%d 1\r\na\r\nPUB back.q%d r 1\r\nb\r\n" % (slot, slot))
            assert await peer.message() == (b"RMSG X back.%d 1" % slot, b"a")
            assert await peer.message() == (b"RMSG X back.q%d + r q 1" % slot, b"b")


@pytest.mark.parametrize(("account", "user"), [("$SYS", "s"), ("P", "p")])
async def test_pinned_route_omits_account_name(
    shared_server: StartServer, login: Dial, account: str, user: str
) -> None:
    server = shared_server(PINNED)
    client = await login(server, headers=True, user=user, **{"pass": user})
    async with AsyncExitStack() as stack:
        pool = await connect_pool(stack, server, "ALONE")
        peer = await stack.enter_async_context(route_peer(server))
        await peer.join("ALONE", route_pool_size=3, route_account=account)
        await client.subscribe("own.here")
        await client.subscribe("own.here", sid="2", queue="g")
        await client.ping_pong()
        lines = [line for line in await peer.read_until_pong() if b"own.here" in line.split()]
        assert lines == [b"RS+ own.here", b"RS+ own.here g 1"]
        assert await read_interest(pool, b"own.here") == {}
        await peer.send(b"RS+ own.there\r\nRS+ own.q g 1\r\n")
        await peer.read_until_pong()
        await client.send(b"PUB own.there 1\r\na\r\nHPUB own.q rp 12 13\r\nNATS/1.0\r\n\r\nb\r\n")
        assert await peer.message() == (b"RMSG own.there 1", b"a")
        assert await peer.message() == (b"HMSG own.q + rp g 12 13", b"NATS/1.0\r\n\r\nb")
        await peer.send(b"RMSG own.here re 1\r\nc\r\nHMSG own.here | g 12 13\r\nNATS/1.0\r\n\r\nd\r\nRS- own.there\r\n")
        await client.expect(b"MSG own.here 1 re 1\r\nc\r\n")
        assert {await client.next_item(), await client.next_item()} == {
            b"HMSG own.here 1 12 13\r\nNATS/1.0\r\n\r\nd\r\n",
            b"HMSG own.here 2 12 13\r\nNATS/1.0\r\n\r\nd\r\n",
        }
        await client.send(b"UNSUB 1\r\nUNSUB 2\r\n")
        await client.ping_pong()
        lines = [line for line in await peer.read_until_pong() if b"own.here" in line.split()]
        assert lines == [b"RS- own.here", b"RS- own.here g"]


async def test_unpooled_route_carries_all_accounts(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(PINNED)
    async with route_peer(server) as peer:
        await peer.join("SINGLE")
        await peer.read_until_pong()
        for user, account in (("x", b"X"), ("y", b"Y"), ("p", b"P"), ("s", b"$SYS")):
            client = await login(server, user=user, **{"pass": user})
            await client.subscribe("single.here")
            await client.ping_pong()
            await client.send(b"PING\r\n")
            assert b"RS+ %s single.here" % account in await peer.read_until_pong()
            await peer.send(b"RS+ %s single.there\r\n" % account)
            await peer.read_until_pong()
            await client.publish("single.there", b"z")
            assert await peer.message() == (b"RMSG %s single.there 1" % account, b"z")


async def test_duplicate_slot_closes_silently(shared_server: StartServer) -> None:
    server = shared_server(CONFIG)
    async with AsyncExitStack() as stack:
        peers = await connect_pool(stack, server, "TAKEN")
        system = await stack.enter_async_context(route_peer(server))
        await system.join("TAKEN", route_pool_size=3, route_account="$SYS")
        for fields in ({"route_pool_idx": 1}, {"route_account": "$SYS"}):
            async with route_peer(server) as again:
                await again.send_handshake("TAKEN", route_pool_size=3, **fields)
                assert [line for line in await again.read_until_closed() if line.startswith(b"-ERR")] == []
        for peer in (*peers, system):
            await peer.read_until_pong()


async def test_closed_route_removes_only_its_interest(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG)
    client = await login(server, user="x", **{"pass": "x"})
    async with AsyncExitStack() as stack:
        peers = await connect_pool(stack, server, "PARTS")
        for slot, peer in enumerate(peers):
            await peer.send(b"RS+ X parts.%d\r\n" % slot)
            await peer.read_until_pong()
        await peers[0].close()
        reconnected: list[RoutePeer] = []

        async def can_reconnect() -> bool:
            """The slot is free once the server has detected the disconnect."""
            peer = await stack.enter_async_context(route_peer(server))
            await peer.send_handshake("PARTS", route_pool_size=3)
            reconnected.append(peer)
            return await peer.is_accepted()

        await eventually(can_reconnect)
        await client.send(b"PUB parts.0 1\r\na\r\nPUB parts.1 1\r\nb\r\nPUB parts.2 1\r\nc\r\n")
        assert await peers[1].message() == (b"RMSG X parts.1 1", b"b")
        assert await peers[2].message() == (b"RMSG X parts.2 1", b"c")
        assert not [line for line in await reconnected[-1].read_until_pong() if line.startswith(b"RMSG")]
