"""Subscribers that never read are disconnected, memory stays bounded, and a healthy subscriber misses nothing.

`bench/slow_consumers.py` measures the same with thousands of subscribers.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio

from tests.faults.canary import MEGABYTE, ensure_descriptor_limit, resident_bytes
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerKind, running_server

PENDING_MAX_BYTES = 4 * MEGABYTE
PENDING_TOTAL_BYTES = 64 * MEGABYTE
SLACK_BYTES = 32 * MEGABYTE
"""Allowance above the limit for the allocator's cache of freed blocks (16 MB), fragmentation and input buffers."""
CLOSED_CONNECTION_BYTES = 8192
"""Memory retained per closed connection: an event, a log line and an entry in the closed connection list."""
CONFIG = f"""
max_pending: {PENDING_MAX_BYTES}
write_deadline: "60s"
fleet {{ pending_bytes_max: {PENDING_TOTAL_BYTES} }}
"""
TOTAL_LIMIT_CONFIG = f"fleet {{ pending_bytes_max: {PENDING_TOTAL_BYTES} }}"
SMALL, LARGE = 200, 100_000


@asynccontextmanager
async def stalled_subscribers(server: Server, count: int) -> AsyncIterator[None]:
    """Open `count` connections with tiny receive buffers, all subscribed to `feed`."""
    clients: list[RawClient] = []
    for _ in range(count):
        sock = trio.socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        await sock.connect(("127.0.0.1", server.client_port))
        client = RawClient(trio.SocketStream(sock))
        clients.append(client)
        await client.read_initial_info()
        await client.connect()
        await client.subscribe("feed")
    yield
    for client in clients:
        await client.aclose()


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("count", [20, 400])
async def test_slow_consumers_are_closed_within_memory_limit(count: int, size: int) -> None:
    ensure_descriptor_limit(count * 2 + 500)
    body = b"x" * size
    async with (
        running_server(ServerKind.NATSFLEET, config=CONFIG, monitoring=True) as server,
        raw_client(server) as publisher,
        raw_client(server) as healthy,
        stalled_subscribers(server, count),
    ):
        await publisher.connect()
        await healthy.connect()
        await healthy.subscribe("feed")
        before, peak, sent = resident_bytes(server), 0, 0
        batch = max(1, 200_000 // size)
        with trio.fail_after(60):
            while server.log_text().count("Slow Consumer Detected") < count:
                await publisher.send(b"".join(b"PUB feed %d\r\n%s\r\n" % (size, body) for _ in range(batch)))
                for _ in range(batch):
                    assert (await healthy.expect_message()).payload == body
                sent += batch
                peak = max(peak, resident_bytes(server) - before)
        assert peak < PENDING_TOTAL_BYTES + SLACK_BYTES, f"memory grew by {peak / MEGABYTE:.1f} MB"
        await publisher.ping_pong()
        varz = await eventually(lambda: poll_varz(server, count), what="the counter of slow consumers")
        assert varz["slow_consumer_stats"]["clients"] == count
        assert varz["in_msgs"] == sent


async def test_flood_to_slow_consumers_stays_within_memory_limit() -> None:
    """Input arrives faster than it can be fanned out, so several engine threads share the work."""
    count, size, batch = 3000, 10_000, 400
    ensure_descriptor_limit(count * 2 + 500)
    flood = b"".join(b"PUB feed %d\r\n%s\r\n" % (size, b"x" * size) for _ in range(batch))
    async with (
        running_server(ServerKind.NATSFLEET, config=TOTAL_LIMIT_CONFIG) as server,
        raw_client(server) as publisher,
        stalled_subscribers(server, count),
    ):
        await publisher.connect()
        before, peak = resident_bytes(server), 0
        with trio.fail_after(60):
            while server.log_text().count("Slow Consumer Detected") < count:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(publisher.send, flood)
                    while nursery.child_tasks:
                        peak = max(peak, resident_bytes(server) - before)
                        await trio.lowlevel.checkpoint()
        bound = PENDING_TOTAL_BYTES + SLACK_BYTES + count * CLOSED_CONNECTION_BYTES
        assert peak < bound, f"memory grew by {peak / MEGABYTE:.1f} MB"


async def poll_varz(server: Server, count: int) -> dict[str, Any] | None:
    """Return `/varz` if it reports `count` slow consumers, otherwise None."""
    varz: dict[str, Any] = (await get(server, "/varz")).json()
    return varz if varz["slow_consumers"] == count else None
