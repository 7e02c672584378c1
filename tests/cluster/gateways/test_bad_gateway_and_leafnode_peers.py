"""Misbehaving peers on the gateway and leafnode ports are rejected without affecting other connections."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass

import pytest
import trio

from tests.kit.clusters import PAIRS, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import consistently, eventually, pace
from tests.kit.gateway_peer import gateway_config, gateway_peer, gateway_port, info_line
from tests.kit.leafnode_peer import leaf_peer, leaf_port
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient
from tests.kit.route_peer import RoutePeer
from tests.kit.servers import Server, ServerKind, running_server

CLOSE_TIMEOUT_S = 10.0
MAX_LATENCY_S = 1.0
"""Maximum cross-server latency while bad peers are connected, with slack for a loaded machine."""

IDLE_PEERS = 300
LINE_BYTES = 64 << 10
AUTHORIZATION = "authorization { user: r, password: s3cret, timeout: 1 }"

GARBAGE = (
    b"GET / HTTP/1.1\r\nHost: here\r\n\r\n",
    bytes(range(256)) * 64,
    b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    b'CONNECT {"name":',
    b"CONNECT [1]\r\n",
    b"CONNECT {]\r\n",
    b"RMSG $G a 100000000\r\n",
    b"LMSG a 100000000\r\n",
    b"INFO {}\r\n",
    b"\r\n",
)

Kinds = tuple[ServerKind, ServerKind]
OURS, REAL = ServerKind.NATSFLEET, ServerKind.NATS_SERVER


@dataclass(frozen=True, kw_only=True)
class ListenerKind:
    """A server-to-server listener: how to link two servers through it, connect a fake peer and list its connections."""

    name: str
    pair: Callable[[Kinds], AbstractAsyncContextManager[tuple[Server, Server]]]
    connect_peer: Callable[[Server], AbstractAsyncContextManager[RoutePeer]]
    fields: bytes
    page: str


@asynccontextmanager
async def gateway_pair(kinds: Kinds) -> AsyncIterator[tuple[Server, Server]]:
    """Run two clusters that authenticate gateways and reject unknown clusters."""
    extra = AUTHORIZATION + "\nreject_unknown_cluster: true"
    seed_config = gateway_config(name="G0", more=extra).replace("gateways: []", f"gateways: [{KNOWN_GATEWAYS}]")
    async with running_server(kinds[0], config=seed_config, monitoring=True) as seed:
        config = gateway_config(name="G1", remotes={"G0": await gateway_port(seed)}, more=extra)
        async with running_server(kinds[1], config=config, monitoring=True) as joiner:
            yield seed, joiner


KNOWN_GATEWAYS = '{name: G1, url: "nats://127.0.0.1:9"}, {name: GZ, url: "nats://127.0.0.1:9"}'
"""Unreachable URLs, so the seed must learn the real addresses from inbound connections."""


@asynccontextmanager
async def leafnode_pair(kinds: Kinds) -> AsyncIterator[tuple[Server, Server]]:
    """Run a hub that requires authentication, and a leafnode."""
    hub_config = f'server_name: hub\nleafnodes {{ listen: "127.0.0.1:-1", {AUTHORIZATION} }}\n'
    async with running_server(kinds[0], config=hub_config, monitoring=True) as hub:
        remote = f'{{ urls: ["nats://r:s3cret@127.0.0.1:{leaf_port(hub)}"] }}'
        config = f"server_name: spoke\nleafnodes {{ remotes: [ {remote} ] }}\n"
        async with running_server(kinds[1], config=config, monitoring=True) as spoke:
            yield hub, spoke


GATEWAY = ListenerKind(
    name="gateway", pair=gateway_pair, connect_peer=gateway_peer, fields=b'"gateway":"GZ"', page="/gatewayz"
)
LEAF = ListenerKind(
    name="leaf", pair=leafnode_pair, connect_peer=leaf_peer, fields=b'"version":"2.15.1"', page="/leafz"
)
listeners = pytest.mark.parametrize("listener", [GATEWAY, LEAF], ids=lambda listener: listener.name)
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
both = pytest.mark.parametrize("kind", [OURS, REAL], ids=lambda kind: kind.value)


async def get_connection_ids(server: Server, listener: ListenerKind) -> set[int]:
    page = (await get(server, listener.page)).json()
    if listener is LEAF:
        return {row["id"] for row in page.get("leafs") or ()}
    rows = [*page["outbound_gateways"].values(), *(row for rows in page["inbound_gateways"].values() for row in rows)]
    return {row["connection"]["cid"] for row in rows if "connection" in row}


async def assert_low_latency(a: RawClient, b: RawClient) -> None:
    """Assert that messages from `a` reach `b` within the latency limit."""
    for number in range(20):
        started = time.monotonic()
        await a.publish("calm", b"%d" % number)
        await b.expect(b"MSG calm 1 %d\r\n%d\r\n" % (len(str(number)), number))
        elapsed = time.monotonic() - started
        assert elapsed < MAX_LATENCY_S, f"a message took {elapsed:.2f} s"


@asynccontextmanager
async def checked_pair(listener: ListenerKind, kinds: Kinds) -> AsyncIterator[tuple[Server, RawClient, RawClient]]:
    """Yield a server, its publisher and a remote subscriber.

    Check that the block does not disrupt their connections.
    """
    async with listener.pair(kinds) as (one, other), connected_client(one) as a, connected_client(other) as b:
        await wait_for_delivery(a, b, "warm")
        await b.subscribe("calm")
        await wait_for_delivery(b, a, "ready")
        await wait_for_delivery(a, b, "warm.again")
        before = await get_connection_ids(one, listener), await get_connection_ids(other, listener)
        assert all(before)
        await assert_low_latency(a, b)
        yield one, a, b
        await assert_low_latency(a, b)

        async def are_unchanged() -> bool:
            return (await get_connection_ids(one, listener), await get_connection_ids(other, listener)) == before

        await eventually(are_unchanged, what=f"the connections {before}, and no others")


@listeners
@pairs
async def test_garbage_closes_connection(listener: ListenerKind, kinds: Kinds) -> None:
    async with checked_pair(listener, kinds) as (server, _, _), trio.open_nursery() as nursery:
        for garbage in GARBAGE:
            nursery.start_soon(_expect_disconnect, listener, server, garbage)


async def _expect_disconnect(listener: ListenerKind, server: Server, garbage: bytes) -> None:
    async with listener.connect_peer(server) as peer:
        await peer.send(garbage)
        with trio.fail_after(CLOSE_TIMEOUT_S):
            lines = await peer.read_until_closed()
    assert all(line.startswith(b"-ERR") for line in lines), (garbage, lines)


@listeners
@pairs
async def test_wrong_credentials_are_rejected(listener: ListenerKind, kinds: Kinds) -> None:
    async with checked_pair(listener, kinds) as (server, _, _):
        for password in ("", "s3cre", "s3cret ", "x" * 1000):
            async with listener.connect_peer(server) as peer:
                fields = listener.fields + b',"user":"r","pass":"%s"' % password.encode()
                await peer.send(b"CONNECT {%s}\r\nPING\r\n" % fields)
                lines = [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]
                assert lines == [b"-ERR 'Authorization Violation'"]


@pytest.mark.parametrize(
    ("listener", "fields", "text"),
    [
        (GATEWAY, b'"cluster":"C"', b"attempted to connect to gateway port"),
        (GATEWAY, b'"lang":"go"', b"attempted to connect to gateway port"),
        (LEAF, b'"gateway":"GZ"', b'Rejecting connection from gateway "GZ" on the leafnode port'),
        (LEAF, b'"lang":"go"', b"attempted to connect to leaf node port"),
    ],
    ids=["gateway-route", "gateway-client", "leaf-gateway", "leaf-client"],
)
@pairs
async def test_wrong_port_is_reported(listener: ListenerKind, kinds: Kinds, fields: bytes, text: bytes) -> None:
    async with checked_pair(listener, kinds) as (server, _, _), listener.connect_peer(server) as peer:
        await peer.send(b'CONNECT {%s,"version":"2.15.1","user":"r","pass":"s3cret"}\r\n' % fields)
        lines = [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]
        assert lines == [b"-ERR '%s'" % text]


@listeners
@pairs
async def test_partial_handshake_does_not_disrupt_traffic(listener: ListenerKind, kinds: Kinds) -> None:
    """A valid CONNECT is followed by a partial line, garbage or EOF."""
    async with checked_pair(listener, kinds) as (server, a, b):
        connect = b'CONNECT {%s,"user":"r","pass":"s3cret"}\r\n' % listener.fields
        for rest in (b"", b'INFO {"server_id":', b"INFO {]\r\n", b"INFO []\r\n", b"\xff" * 5000, b"-ERR 'no'\r\n"):
            async with listener.connect_peer(server) as peer:
                await peer.send(connect + rest)
                if rest.endswith(b"\r\n") and listener is GATEWAY:
                    with trio.fail_after(CLOSE_TIMEOUT_S):
                        await peer.read_until_closed()
            await assert_low_latency(a, b)


@listeners
@both
async def test_unterminated_line_closes_connection(listener: ListenerKind, kind: ServerKind) -> None:
    async with listener.pair((kind, kind)) as (server, _), listener.connect_peer(server) as peer:
        for _ in range(40):
            await peer.send(b"x" * LINE_BYTES)
        await peer.read_until_closed()
        async with connected_client(server) as client:
            await client.ping_pong()


@listeners
@pairs
async def test_idle_connections_do_not_disrupt_traffic(listener: ListenerKind, kinds: Kinds) -> None:
    """Idle connections time out, and a later connection receives INFO."""
    async with checked_pair(listener, kinds) as (server, a, b), AsyncExitStack() as stack:
        port = leaf_port(server) if listener is LEAF else await gateway_port(server)
        silent = [
            await stack.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port)) for _ in range(IDLE_PEERS)
        ]
        await assert_low_latency(a, b)
        with trio.fail_after(CLOSE_TIMEOUT_S):
            for stream in silent:
                while await _receive_or_eof(stream):
                    pass
        await assert_low_latency(a, b)

        async def receives_info() -> bool:
            async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                return (await _receive_or_eof(stream)).startswith(b"INFO ")

        await eventually(receives_info, what="INFO on a new connection")


@listeners
@pairs
async def test_slow_handshake_times_out(listener: ListenerKind, kinds: Kinds) -> None:
    async with checked_pair(listener, kinds) as (server, a, b), listener.connect_peer(server) as peer:
        started = time.monotonic()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_send_slowly, peer, b'CONNECT {"name":"' + b"x" * 10_000)
            await assert_low_latency(a, b)
            with trio.fail_after(CLOSE_TIMEOUT_S):
                await peer.read_until_closed()
            nursery.cancel_scope.cancel()
        assert time.monotonic() - started < CLOSE_TIMEOUT_S


async def test_gateway_without_info_times_out() -> None:
    """In natsfleet the timeout covers the whole handshake, not only CONNECT."""
    async with checked_pair(GATEWAY, (OURS, OURS)) as (server, _, _), gateway_peer(server) as peer:
        await peer.send(b'CONNECT {"gateway":"GZ","user":"r","pass":"s3cret"}\r\n')
        assert await peer.read_until_closed() == [b"-ERR 'Authentication Timeout'"]


@pairs
async def test_unknown_gateway_is_rejected(kinds: Kinds) -> None:
    async with checked_pair(GATEWAY, kinds) as (server, _, _), gateway_peer(server) as peer:
        await peer.send(b'CONNECT {"gateway":"UNKNOWN","user":"r","pass":"s3cret"}\r\n')
        await peer.send(info_line(server_id="U1", gateway="UNKNOWN"))
        lines = [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]
        assert lines == [b"-ERR 'Connection to gateway \"G0\" rejected'"]


@pairs
async def test_rejected_gateway_cannot_publish(kinds: Kinds) -> None:
    """The rejected server keeps reconnecting and logs the reason each time."""
    async with checked_pair(GATEWAY, kinds) as (server, _, b):
        config = gateway_config(name="UNWANTED", remotes={"G0": await gateway_port(server)}, more=AUTHORIZATION)
        async with running_server(kinds[1], config=config) as unwanted, connected_client(unwanted) as client:
            error_text = 'Connection to gateway "G0" rejected'
            await eventually(lambda: unwanted.log_text().count(error_text) >= 2, what="two attempts")
            await b.subscribe("secret", sid="7")

            async def receives_nothing() -> bool:
                await client.publish("secret", b"x")
                await b.ping_pong()
                return True

            await consistently(receives_nothing, for_s=0.5)


@pairs
async def test_wrong_remote_gateway_name_is_rejected(kinds: Kinds) -> None:
    async with checked_pair(GATEWAY, kinds) as (server, _, _):
        config = gateway_config(name="GZ", remotes={"WRONG": await gateway_port(server)}, more=AUTHORIZATION)
        async with running_server(kinds[1], config=config) as misconfigured:
            error_text = 'Connection from "GZ" rejected, wanted to connect to "WRONG", this is "G0"'
            if kinds[1] is REAL:
                error_text = 'Failing connection to gateway "WRONG", remote gateway name is "G0"'
            await eventually(lambda: misconfigured.log_text().count(error_text) >= 2, what="two attempts")
            assert "registered" not in misconfigured.log_text()


async def _send_slowly(peer: RoutePeer, text: bytes) -> None:
    for index in range(len(text)):
        await peer.send(text[index : index + 1])
        await pace(0.02, why="a slow peer")


async def _receive_or_eof(stream: trio.SocketStream) -> bytes:
    try:
        return bytes(await stream.receive_some(4096))
    except trio.BrokenResourceError:
        return b""
