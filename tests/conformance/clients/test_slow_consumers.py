"""Slow consumers are disconnected without affecting other clients."""

from __future__ import annotations

import re
import socket

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit import monitoring
from tests.kit.eventually import eventually, pace
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import Server, ServerKind, running_server

CONFIG = """
max_pending: 1048576
max_payload: 262144
write_deadline: "30s"
"""
BODY = b"x" * 262144


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server(CONFIG)


async def slow_subscriber(server: Server, subject: str) -> RawClient:
    """Connect a subscriber with a small receive buffer."""
    plain = trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8192)
    await plain.connect(("127.0.0.1", server.client_port))
    client = RawClient(trio.SocketStream(plain))
    await client.read_initial_info()
    await client.connect()
    await client.subscribe(subject)
    return client


async def publish_large(publisher: RawClient, subject: str, *, count: int, body: bytes = BODY) -> None:
    """Publish large messages, flushing after each."""
    for _ in range(count):
        await publisher.publish(subject, body)


async def test_slow_consumer_is_closed_without_an_error(server: Server, login: Dial) -> None:
    slow, publisher = await slow_subscriber(server, "slow.cut"), await login(server)
    await publish_large(publisher, "slow.cut", count=64)
    await eventually(lambda: "Slow Consumer" in server.log_text(), what="the slow consumer line in the log")
    seen = bytearray()
    with trio.fail_after(10):
        while data := await receive_or_eof(slow):
            seen += data
    assert b"-ERR" not in seen
    assert 0 < len(seen) < 64 * len(BODY)
    await slow.aclose()


async def receive_or_eof(client: RawClient) -> bytes:
    try:
        return await client.stream.receive_some(65536)
    except trio.BrokenResourceError:  # Treat a reset as EOF.
        return b""


async def test_slow_consumer_does_not_block_others(server: Server, login: Dial) -> None:
    slow, publisher, healthy = await slow_subscriber(server, "slow.on"), await login(server), await login(server)
    await healthy.subscribe("slow.on")
    for _ in range(64):
        await publisher.publish("slow.on", BODY)
        assert (await healthy.expect_message()).payload == BODY
    await publisher.ping_pong()
    await slow.aclose()


async def test_write_deadline_closes_stuck_subscriber(shared_server: StartServer, login: Dial) -> None:
    server = shared_server('write_deadline: "300ms"')
    slow, publisher = await slow_subscriber(server, "slow.deadline"), await login(server)
    body = b"y" * 1048576
    for _ in range(16):
        await publisher.publish("slow.deadline", body)
    await eventually(lambda: "WriteDeadline" in server.log_text(), what="the write deadline line in the log")
    await publisher.ping_pong()
    await slow.aclose()


async def test_no_fast_producer_stall_skips_stalled_subscriber(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(CONFIG + "no_fast_producer_stall: true", monitoring=True)
    slow, publisher = await slow_subscriber(server, "slow.out"), await login(server, headers=True, no_responders=True)
    # A subscriber counts as stalled at 75% of max_pending. One more message must fit in the remainder.
    await publish_large(publisher, "slow.out", count=128, body=BODY[: len(BODY) // 2])
    await publisher.subscribe("answers")
    await publisher.send(b"PUB slow.out answers 0\r\n\r\n")
    assert (await publisher.expect_message()).header.startswith(b"NATS/1.0 503\r\n")
    page = (await monitoring.get(server, "/varz")).json()
    assert (page["slow_consumers"], page.get("stalled_clients", 0)) == (0, 0)
    await slow.aclose()


async def connect_subscriber(server: Server, subject: str) -> RawClient:
    client = RawClient(await open_connection(server))
    await client.read_initial_info()
    await client.connect()
    await client.subscribe(subject)
    await client.ping_pong()
    return client


async def publish_backlog(publisher: RawClient, subject: str, *, count: int) -> None:
    """Publish `count` 1 MB messages in one write."""
    body = b"z" * 1_000_000
    await publisher.send(b"PUB %b %d\r\n%b\r\n" % (subject.encode(), len(body), body) * count)


async def read_throttled(client: RawClient, *, bytes_per_s: int, at_most: int) -> int:
    """Read at `bytes_per_s` until EOF or `at_most` bytes, and return the number of bytes read."""
    bytes_read, started = 0, trio.current_time()
    while bytes_read < at_most:
        data = await receive_or_eof(client)
        if not data:
            break
        bytes_read += len(data)
        await pace(started + bytes_read / bytes_per_s - trio.current_time(), why="a slow reader")
    return bytes_read


def get_slow_consumer_lines(server: Server) -> list[str]:
    """Return the slow consumer log lines without their connection prefix."""
    lines = [line.partition(" - cid:")[2].partition(" - ")[2] for line in server.log_text().splitlines()]
    return [line for line in lines if line.startswith(("Slow Consumer", "Client connection closed: Slow"))]


def deadline_line(state: str, deadline: str) -> str:
    return rf"Slow Consumer {state}: WriteDeadline of {deadline} exceeded with \d+ chunks of \d+ total bytes\."


CLOSED_LINE = r"Client connection closed: Slow Consumer \(Write Deadline\)"


async def expect_slow_consumer_log(server: Server, *patterns: str) -> None:
    """Assert that the slow consumer log lines match `patterns` exactly and in order."""
    await eventually(lambda: len(get_slow_consumer_lines(server)) >= len(patterns), what="slow consumer log lines")
    lines = get_slow_consumer_lines(server)
    assert [bool(re.fullmatch(*pair)) for pair in zip(patterns, lines, strict=True)] == [True] * len(patterns), lines


@pytest.mark.parametrize("policy", ["default", "close"])
async def test_partial_progress_does_not_extend_write_deadline(
    server_kind: ServerKind, login: Dial, policy: str
) -> None:
    config = f'write_deadline: "500ms", write_timeout: {policy}'
    async with running_server(server_kind, config=config, monitoring=True, args=["-D"]) as server:
        slow, publisher = await connect_subscriber(server, "slow.little"), await login(server)
        started = trio.current_time()
        await publish_backlog(publisher, "slow.little", count=40)
        bytes_read = await read_throttled(slow, bytes_per_s=8_000_000, at_most=40_000_000)
        assert bytes_read < 40_000_000
        await expect_slow_consumer_log(server, deadline_line("Detected", "500ms"), CLOSED_LINE)
        assert trio.current_time() - started < 4
        page = (await monitoring.get(server, "/varz")).json()
        assert (page["slow_consumers"], page["slow_consumer_stats"]["clients"]) == (1, 1)
        await slow.aclose()


async def test_write_deadline_resets_after_each_flush(server_kind: ServerKind, login: Dial) -> None:
    async with running_server(server_kind, config='write_deadline: "2s"', monitoring=True) as server:
        slow, publisher = await connect_subscriber(server, "slow.enough"), await login(server)
        for _ in range(4):
            await publish_backlog(publisher, "slow.enough", count=8)
            await read_throttled(slow, bytes_per_s=16_000_000, at_most=8_000_000)
        assert (await monitoring.get(server, "/varz")).json()["slow_consumers"] == 0
        await slow.aclose()


async def test_retry_policy_allows_recovery(server_kind: ServerKind, login: Dial) -> None:
    # The subscriber must start reading within one deadline of the detection, or the server closes it.
    config = 'write_deadline: "2s", write_timeout: retry'
    async with running_server(server_kind, config=config, monitoring=True, args=["-D"]) as server:
        slow, publisher = await slow_subscriber(server, "slow.again"), await login(server)
        await publish_backlog(publisher, "slow.again", count=12)
        await expect_slow_consumer_log(server, deadline_line("Detected", "2s"))
        total = 12 * len(b"MSG slow.again 1 1000000\r\n\r\n") + 12_000_000
        assert await read_throttled(slow, bytes_per_s=1 << 30, at_most=total) >= total, (
            "the whole backlog must be delivered"
        )
        recovered = r"Slow Consumer Recovered: Flush took \d+\.\d{3}s with \d+ chunks of \d+ total bytes\."
        state = deadline_line("State", "2s")
        await eventually(lambda: "Recovered" in server.log_text(), what="the recovery")
        between = [state] * (len(get_slow_consumer_lines(server)) - 2)
        await expect_slow_consumer_log(server, deadline_line("Detected", "2s"), *between, recovered)
        page = (await monitoring.get(server, "/varz")).json()
        assert (page["slow_consumers"], page["write_timeout"]) == (1 + len(between), "retry")
        await slow.aclose()


async def test_retry_policy_closes_without_progress(server_kind: ServerKind, login: Dial) -> None:
    config = 'write_deadline: "200ms", write_timeout: retry'
    async with running_server(server_kind, config=config, monitoring=True, args=["-D"]) as server:
        slow, publisher = await slow_subscriber(server, "slow.never"), await login(server)
        await publish_backlog(publisher, "slow.never", count=12)
        await eventually(lambda: "closed: Slow" in server.log_text(), what="the connection to close")
        state = deadline_line("State", "200ms")
        between = [state] * (len(get_slow_consumer_lines(server)) - 2)
        await expect_slow_consumer_log(server, deadline_line("Detected", "200ms"), *between, CLOSED_LINE)
        assert (await monitoring.get(server, "/varz")).json()["slow_consumers"] == 1 + len(between)
        await slow.aclose()
