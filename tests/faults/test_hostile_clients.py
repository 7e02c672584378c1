"""Malicious or broken clients are disconnected with the right error or stay harmless, without affecting other clients.

Each test runs alongside a request/reply canary. Memory is summed over all processes of the node.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager

import pytest
import trio

from tests.faults.canary import MEGABYTE, ensure_descriptor_limit, resident_bytes, run_canary
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient, open_connection, raw_client
from tests.kit.servers import Server, ServerKind, running_server

CONNECTIONS = 200
"""Number of connections in the concurrent tests."""
IDLE_CONNECTIONS = 3000
"""Number of connections that never send anything."""
DESCRIPTORS = 2 * IDLE_CONNECTIONS + 500
CLOSE_TIMEOUT_S = 20.0
CONNECT_ALL_TIMEOUT_S = 60.0
"""Thousands of simultaneous connects take this process several seconds of CPU time."""
AUTH_CONFIG = "authorization { user: u, password: p, timeout: 1 }"


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    ensure_descriptor_limit(DESCRIPTORS)
    async with running_server(ServerKind.NATSFLEET) as server:
        yield server


async def run_concurrently(count: int, server: Server, attack: Callable[[RawClient, int], object]) -> None:
    """Run `attack` on `count` concurrent connections, each of which has read its INFO."""

    async def run_one(number: int) -> None:
        async with aclosing(RawClient(await open_connection(server, within_s=CONNECT_ALL_TIMEOUT_S))) as client:
            await client.read_initial_info()
            await attack(client, number)  # type: ignore[misc]

    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(run_one, number)


@asynccontextmanager
async def bounded_memory(server: Server, *, max_bytes: int) -> AsyncIterator[None]:
    """Sample memory throughout the block and assert that it grows by at most `max_bytes`."""
    before = resident_bytes(server)
    peak = 0

    async def watch(scope: trio.CancelScope) -> None:
        nonlocal peak
        with scope:
            while True:
                peak = max(peak, resident_bytes(server) - before)
                await trio.to_thread.run_sync(lambda: None)  # yield to other tasks

    async with trio.open_nursery() as nursery:
        scope = trio.CancelScope()
        nursery.start_soon(watch, scope)
        yield
        peak = max(peak, resident_bytes(server) - before)
        scope.cancel()
    assert peak <= max_bytes, f"memory grew by {peak / MEGABYTE:.1f} MB, the limit is {max_bytes / MEGABYTE:.1f} MB"


async def send_until_closed(client: RawClient, chunk: bytes, *, max_bytes: int) -> int:
    """Send `chunk` repeatedly until the connection closes or `max_bytes` is reached. Return the bytes sent."""
    sent = 0
    with trio.fail_after(CLOSE_TIMEOUT_S):
        while sent < max_bytes:
            try:
                await client.stream.send_all(chunk)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                break
            sent += len(chunk)
    return sent


async def test_random_bytes_close_connection(server: Server) -> None:
    async def attack(client: RawClient, number: int) -> None:
        rng = random.Random(number)
        await client.send(b"\0" + rng.randbytes(8192))
        await client.expect_err_and_close("Unknown Protocol Operation", within_s=CLOSE_TIMEOUT_S)

    async with run_canary(server), bounded_memory(server, max_bytes=30 * MEGABYTE):
        await run_concurrently(CONNECTIONS, server, attack)


async def test_random_tokens_after_connect_close_connection(server: Server) -> None:
    async def attack(client: RawClient, number: int) -> None:
        rng = random.Random(number)
        await client.connect()
        tokens = [
            b"PUB",
            b"SUB",
            b"UNSUB",
            b"HPUB",
            b"PING",
            b"CONNECT",
            b"foo",
            b">",
            b"*",
            b"1",
            b"-1",
            b"9" * 20,
            b"\r\n",
        ]
        await client.send(b" ".join(rng.choices(tokens, k=200)) + b"\r\n\0\r\n")
        await client.send(b"\0" * 5000)  # completes any announced payload
        with trio.fail_after(CLOSE_TIMEOUT_S):
            while await client.next_item():
                pass

    async with run_canary(server), bounded_memory(server, max_bytes=30 * MEGABYTE):
        await run_concurrently(CONNECTIONS, server, attack)


async def test_announced_payload_is_not_preallocated(server: Server) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=50 * MEGABYTE):

        async def attack(client: RawClient, number: int) -> None:
            await client.connect()
            await client.send(b"PUB a 1000000\r\nx")
            await client.send(b"yz")
            waiting.append(client)
            await all_waiting.wait()

        waiting: list[RawClient] = []
        all_waiting = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_concurrently, CONNECTIONS * 4, server, attack)
            await eventually(
                lambda: len(waiting) == CONNECTIONS * 4,
                within_s=CLOSE_TIMEOUT_S,
                what="all clients to send a partial payload",
            )
            async with raw_client(server) as last:  # barrier: earlier connections are processed first
                await last.connect()
            all_waiting.set()


@pytest.mark.parametrize("start", [b"SUB ", b"CONNECT {", b"PING", b"UNSUB ", b"PUB a"])
async def test_unterminated_line_closes_connection(server: Server, start: bytes) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=20 * MEGABYTE), raw_client(server) as client:
        await client.send(start)
        sent = await send_until_closed(client, b"a" * 65536, max_bytes=100 * MEGABYTE)
        assert sent < 100 * MEGABYTE


async def test_long_control_line_returns_error(server: Server) -> None:
    async with run_canary(server), raw_client(server) as client:
        await client.send(b"SUB " + b"a" * 5000)
        await client.expect_err_and_close("maximum control line exceeded")


async def test_oversized_headers_close_connection(server: Server) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=20 * MEGABYTE), raw_client(server) as client:
        await client.connect(headers=True)
        await client.send(b"HPUB a 900000000 900000000\r\nNATS/1.0\r\n")
        await client.expect_err_and_close("Maximum Payload Violation")


async def test_headers_cannot_exceed_declared_size(server: Server) -> None:
    header = b"NATS/1.0\r\n" + b"A: b\r\n" * 170_000
    async with run_canary(server), bounded_memory(server, max_bytes=40 * MEGABYTE), raw_client(server) as client:
        await client.connect(headers=True)
        await client.send(b"HPUB a %d %d\r\n" % (len(header), len(header)) + header)
        await client.send(b"A: b\r\n" * 20)
        await client.expect_err_and_close("Unknown Protocol Operation")


async def test_ping_flood_without_reading_is_slow_consumer(server: Server) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=220 * MEGABYTE), raw_client(server) as client:
        await client.connect()
        await send_until_closed(client, b"PING\r\n" * 20_000, max_bytes=1 << 40)
        await eventually(lambda: "Slow Consumer Detected" in server.log_text(), what="the slow consumer line")


async def test_slow_connect_does_not_extend_auth_timeout() -> None:
    async def attack(client: RawClient, number: int) -> None:
        with trio.fail_after(CLOSE_TIMEOUT_S):
            for byte in b'CONNECT {"user":"' + b"u" * 10_000:
                await client.send(bytes([byte]))
                item = b""
                with trio.move_on_after(0.05):
                    item = await client.next_item()
                if item:
                    break
        assert item == b"-ERR 'Authentication Timeout'\r\n"
        await client.expect_closed()

    async with (
        running_server(ServerKind.NATSFLEET, config=AUTH_CONFIG) as server,
        run_canary(server, user="u", **{"pass": "p"}),
        bounded_memory(server, max_bytes=30 * MEGABYTE),
    ):
        await run_concurrently(CONNECTIONS, server, attack)


async def test_idle_connections_hit_auth_timeout() -> None:
    async with (
        running_server(ServerKind.NATSFLEET, config=AUTH_CONFIG) as server,
        run_canary(server, user="u", **{"pass": "p"}),
        bounded_memory(server, max_bytes=80 * MEGABYTE),
    ):

        async def stay_idle(client: RawClient, number: int) -> None:
            await client.expect_err_and_close("Authentication Timeout", within_s=CLOSE_TIMEOUT_S)

        await run_concurrently(IDLE_CONNECTIONS, server, stay_idle)


async def test_idle_connections_are_harmless_without_auth(server: Server) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=60 * MEGABYTE):
        streams: list[trio.SocketStream] = []

        async def stay_idle() -> None:
            streams.append(await open_connection(server))

        async with trio.open_nursery() as nursery:
            for _ in range(IDLE_CONNECTIONS):
                nursery.start_soon(stay_idle)
        async with raw_client(server) as client:
            await client.connect()
        for stream in streams:
            stream.socket.close()


async def test_connections_over_limit_are_rejected() -> None:
    async with running_server(ServerKind.NATSFLEET, config="max_connections: 50") as server, run_canary(server):
        streams = [RawClient(await open_connection(server)) for _ in range(300)]
        rejected = 0
        for client in streams:
            await client.read_initial_info()
            await client.send(b"PING\r\n")
            rejected += await client.next_item() == b"-ERR 'maximum connections exceeded'\r\n"
        assert rejected == 300 - 48
        for client in streams:
            await client.aclose()


async def test_many_subscriptions_use_bounded_memory(server: Server) -> None:
    count = 200_000
    lines = b"".join(b"SUB many.%d.here %d\r\nSUB many.%d.* w%d\r\n" % (n, n, n, n) for n in range(count // 2))
    async with run_canary(server), bounded_memory(server, max_bytes=150 * MEGABYTE):
        before = resident_bytes(server)
        async with raw_client(server) as client:
            await client.connect()
            await client.send(lines)
            await client.ping_pong()
        async with raw_client(server) as client:
            await client.connect()
        await eventually(
            lambda: resident_bytes(server) - before < 120 * MEGABYTE,
            within_s=CLOSE_TIMEOUT_S,
            what="memory to be released",
        )


async def test_deep_subjects_use_bounded_memory(server: Server) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=100 * MEGABYTE), raw_client(server) as client:
        await client.connect()
        for index in range(1000):
            tokens = ["a"] * 2000
            tokens[index] = "*"
            await client.send(f"SUB {'.'.join(tokens)} {index}\r\n".encode())
        await client.ping_pong()
        subject = ".".join(["a"] * 2000).encode()
        for _ in range(3):
            await client.send(b"PUB " + subject + b" 0\r\n\r\n")
            for _ in range(1000):
                await client.expect_message(within_s=CLOSE_TIMEOUT_S)


async def test_many_distinct_subjects_use_bounded_memory(server: Server) -> None:
    async with run_canary(server), bounded_memory(server, max_bytes=150 * MEGABYTE), raw_client(server) as client:
        await client.connect()
        for start in range(0, 1_000_000, 10_000):
            await client.send(b"".join(b"PUB once.%d.only 0\r\n\r\n" % n for n in range(start, start + 10_000)))
        await client.ping_pong()
