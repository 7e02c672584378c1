"""Server PINGs and stale connection detection."""

from __future__ import annotations

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.servers import Server


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server()


@pytest.fixture
def fast_ping_server(shared_server: StartServer) -> Server:
    return shared_server('ping_interval: "250ms"\nping_max: 2')


async def test_server_pings_about_two_seconds_after_connect(server: Server, dial: Dial) -> None:
    c = await dial(server)
    started = trio.current_time()
    c.answers_pings = False
    await c.send(b'CONNECT {"verbose":false}\r\nPING\r\n')
    await c.expect(b"PONG\r\n")
    await c.expect_ping(within_s=8)
    assert trio.current_time() - started > 1.5


async def test_server_pings_sooner_with_a_shorter_interval(fast_ping_server: Server, dial: Dial) -> None:
    started = trio.current_time()
    c = await dial(fast_ping_server)
    c.answers_pings = False
    await c.send(b'CONNECT {"verbose":false}\r\n')
    await c.expect_ping(within_s=1.9)
    assert trio.current_time() - started > 0.2


async def test_responsive_client_stays_connected(shared_server: StartServer, dial: Dial) -> None:
    ping_max = 8
    c = await dial(shared_server(f'ping_interval: "250ms"\nping_max: {ping_max}'))
    c.answers_pings = False
    await c.send(b'CONNECT {"verbose":false}\r\n')
    for _ in range(ping_max + 3):
        await c.expect_ping()
        await c.send(b"PONG\r\n")
    c.answers_pings = True
    await c.ping_pong()


async def test_unanswered_pings_close_connection(fast_ping_server: Server, dial: Dial) -> None:
    c = await dial(fast_ping_server)
    c.answers_pings = False
    await c.send(b'CONNECT {"verbose":false}\r\n')
    await c.expect_ping()
    await c.expect_ping()
    await c.expect_err_and_close("Stale Connection")


async def test_client_is_pinged_without_connect(fast_ping_server: Server, dial: Dial) -> None:
    c = await dial(fast_ping_server)
    c.answers_pings = False
    await c.expect_ping()
    await c.expect_ping()
    await c.expect_err_and_close("Stale Connection")


async def test_late_connect_gets_pong_before_ping(server: Server, dial: Dial) -> None:
    """The first PING is timed from CONNECT, not from accept."""
    c = await dial(server)
    c.answers_pings = False
    assert await c.receive_raw(within_s=2.7) == b""
    await c.send(b'CONNECT {"verbose":false}\r\nPING\r\n')
    await c.expect(b"PONG\r\n")
    await c.expect_ping(within_s=8)


async def test_unauthenticated_client_is_pinged(shared_server: StartServer, dial: Dial) -> None:
    server = shared_server('ping_interval: "250ms"\nauthorization { user: a, password: b, timeout: 20 }')
    c = await dial(server)
    c.answers_pings = False
    await c.expect_ping()
    await c.expect_ping()
    await c.expect_err_and_close("Stale Connection")
