"""Misbehaving peers on the route port are disconnected promptly without affecting clients or other routes."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from tests.kit.clusters import PAIRS, cluster_config, clustered_pair, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually, pace
from tests.kit.raw_client import RawClient
from tests.kit.route_peer import RoutePeer, route_peer
from tests.kit.servers import Server, ServerKind, running_server

ROUTE_AUTH = "authorization { user: r, password: s3cret, timeout: 1 }"
ROUTE_LINE_BYTES = 64 << 10
IDLE_PEERS = 300
CLOSE_TIMEOUT_S = 10.0
MAX_LATENCY_S = 1.0
"""Maximum cross-server latency while bad peers are connected, with slack for a loaded machine."""

GARBAGE = (
    b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
    bytes(range(256)) * 64,
    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    b'CONNECT {"name":',
    b"CONNECT [1]\r\n",
    b"CONNECT {]\r\n",
    b"RMSG $G a 100000000\r\n",
    b"INFO {}\r\n",
    b"\r\n",
)

Kinds = tuple[ServerKind, ServerKind]
both = pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)


@asynccontextmanager
async def authenticated_pair(kinds: Kinds) -> AsyncIterator[tuple[Server, Server]]:
    """Run two servers with route authentication."""
    async with running_server(kinds[0], config=cluster_config(more=ROUTE_AUTH)) as seed:
        route = f'"nats://r:s3cret@127.0.0.1:{seed.port("cluster")}"'
        joining = f'cluster {{ name: C, listen: "127.0.0.1:-1", routes: [{route}], {ROUTE_AUTH} }}\n'
        async with running_server(kinds[1], config=joining) as joiner:
            yield seed, joiner


async def assert_low_latency(a: RawClient, b: RawClient) -> None:
    """Assert that messages from `a` reach `b` within the latency limit."""
    for number in range(20):
        started = time.monotonic()
        await a.publish("calm", b"%d" % number)
        await b.expect(b"MSG calm 1 %d\r\n%d\r\n" % (len(str(number)), number))
        elapsed = time.monotonic() - started
        assert elapsed < MAX_LATENCY_S, f"a message took {elapsed:.2f} s"


@asynccontextmanager
async def checked_pair(kinds: Kinds) -> AsyncIterator[tuple[Server, RawClient, RawClient]]:
    """Yield a server, its publisher and a remote subscriber. Check that the block does not disrupt their route."""
    async with authenticated_pair(kinds) as (one, other), connected_client(one) as a, connected_client(other) as b:
        await wait_for_delivery(a, b, "warm")
        await b.subscribe("calm")
        await wait_for_delivery(b, a, "ready")
        await wait_for_delivery(a, b, "warm.again")
        await assert_low_latency(a, b)
        yield one, a, b
        await assert_low_latency(a, b)
        lost = [
            line for line in one.log_text().splitlines() if "Router connection closed" in line and "Remote: " in line
        ]
        assert not [line for line in lost if not line.endswith("Remote: LATE")]


@pairs
async def test_garbage_closes_connection(kinds: Kinds) -> None:
    async with checked_pair(kinds) as (server, _, _), trio.open_nursery() as nursery:
        for garbage in GARBAGE:
            nursery.start_soon(_expect_disconnect, server, garbage)


async def _expect_disconnect(server: Server, garbage: bytes) -> None:
    async with route_peer(server) as peer:
        await peer.send(garbage)
        with trio.fail_after(CLOSE_TIMEOUT_S):
            lines = await peer.read_until_closed()
    assert all(line.startswith(b"-ERR") for line in lines), (garbage, lines)


@both
async def test_unterminated_line_closes_connection(kind: ServerKind) -> None:
    async with running_server(kind, config=cluster_config()) as server, route_peer(server) as peer:
        for _ in range(40):
            await peer.send(b"x" * ROUTE_LINE_BYTES)
        await peer.read_until_closed()
        async with connected_client(server) as client:
            await client.ping_pong()


async def test_unterminated_line_closes_established_route() -> None:
    """An established natsfleet route allows long control lines, but still has a limit."""
    async with running_server(ServerKind.NATSFLEET, config=cluster_config()) as server, route_peer(server) as peer:
        await peer.join("ENDLESS")
        for _ in range(40):
            await peer.send(b"x" * ROUTE_LINE_BYTES)
        assert await peer.read_until_closed()
        async with connected_client(server) as client:
            await client.ping_pong()


@pairs
async def test_wrong_credentials_are_rejected(kinds: Kinds) -> None:
    async with checked_pair(kinds) as (server, _, _):
        for password in ("", "s3cre", "s3cret ", "x" * 1000):
            async with route_peer(server) as peer:
                await peer.send(b'CONNECT {"user":"r","pass":"%s","cluster":"C"}\r\nPING\r\n' % password.encode())
                assert await peer.read_until_closed() == [b"-ERR 'Authorization Violation'"]


@pytest.mark.parametrize("cluster", ["OTHER", "_"])
@pairs
async def test_wrong_cluster_name_is_rejected(kinds: Kinds, cluster: str) -> None:
    async with clustered_pair(kinds) as (server, other), connected_client(server) as a, connected_client(other) as b:
        await wait_for_delivery(a, b, "warm")
        async with route_peer(server) as peer:
            await peer.send(b'CONNECT {"name":"X","cluster":"%s"}\r\n' % cluster.encode())
            [error] = await peer.read_until_closed()
        assert error.startswith(b"-ERR 'Rejecting connection, cluster name")
        await wait_for_delivery(a, b, "calm")


@pytest.mark.parametrize("what", ["self", "server name"])
@both
async def test_duplicate_server_is_closed_without_error(kind: ServerKind, what: str) -> None:
    named = cluster_config() + "server_name: here\n"
    async with running_server(kind, config=named) as server, route_peer(server) as peer:
        own = peer.info["server_id"]
        fields = {"self": b'"server_id":"%s"' % own.encode(), "server name": b'"server_id":"X","server_name":"here"'}
        await peer.send(b'CONNECT {"name":"X","cluster":"C"}\r\nINFO {%s,"cluster":"C"}\r\n' % fields[what])
        assert await peer.read_until_closed() == []


@pairs
async def test_idle_connections_do_not_disrupt_traffic(kinds: Kinds) -> None:
    """Idle connections time out, and a legitimate server can then connect."""
    async with checked_pair(kinds) as (server, a, b), AsyncExitStack() as stack:
        silent: list[trio.SocketStream] = []
        for _ in range(IDLE_PEERS):
            stream = await trio.open_tcp_stream("127.0.0.1", server.port("cluster"))
            silent.append(await stack.enter_async_context(stream))
        await assert_low_latency(a, b)
        with trio.fail_after(CLOSE_TIMEOUT_S):
            for stream in silent:
                while await _receive_or_eof(stream):
                    pass
        await assert_low_latency(a, b)

        async def is_accepted() -> bool:
            async with await trio.open_tcp_stream("127.0.0.1", server.port("cluster")) as stream:
                connect = b'CONNECT {"name":"LATE","cluster":"C","user":"r","pass":"s3cret"}\r\n'
                await stream.send_all(connect + b'INFO {"server_id":"LATE","cluster":"C"}\r\nPING\r\n')
                received = b""
                while b"PONG" not in received and (data := await _receive_or_eof(stream)):
                    received += data
                return b"PONG" in received

        await eventually(is_accepted, what="a new route to be accepted")


@pairs
async def test_slow_handshake_times_out(kinds: Kinds) -> None:
    async with checked_pair(kinds) as (server, a, b), route_peer(server) as peer:
        started = time.monotonic()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_send_slowly, peer, b'CONNECT {"name":"' + b"x" * 10_000)
            await assert_low_latency(a, b)
            with trio.fail_after(CLOSE_TIMEOUT_S):
                await peer.read_until_closed()
            nursery.cancel_scope.cancel()
        assert time.monotonic() - started < CLOSE_TIMEOUT_S


async def test_reconnecting_idle_peers_do_not_starve_routes() -> None:
    """Free handshake slots go to the longest-waiting connection."""
    extra = "authorization { user: r, password: s3cret, timeout: 0.5 }"
    async with (
        running_server(ServerKind.NATSFLEET, config=cluster_config(more=extra)) as seed,
        AsyncExitStack() as stack,
    ):
        port = seed.port("cluster")
        nursery = await stack.enter_async_context(trio.open_nursery())
        for _ in range(IDLE_PEERS):
            nursery.start_soon(_reconnect_forever, port)
        joining = f'cluster {{ name: C, listen: "127.0.0.1:-1", routes: ["nats://r:s3cret@127.0.0.1:{port}"] }}'
        joiner = await stack.enter_async_context(running_server(ServerKind.NATSFLEET, config=joining))
        await eventually(lambda: "Route connection created" in joiner.log_text(), within_s=20, what="the route")
        nursery.cancel_scope.cancel()


async def _reconnect_forever(port: int) -> None:
    """Connect, stay idle until disconnected, and repeat."""
    while True:
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            while await _receive_or_eof(stream):
                pass
        await pace(0.05, why="the rate of reconnects")


async def _send_slowly(peer: RoutePeer, text: bytes) -> None:
    for index in range(len(text)):
        await peer.send(text[index : index + 1])
        await pace(0.02, why="a slow peer")


async def _receive_or_eof(stream: trio.SocketStream) -> bytes:
    try:
        return bytes(await stream.receive_some(4096))
    except trio.BrokenResourceError:
        return b""
