"""Lame duck mode: the server notifies clients, closes them after the grace period and exits."""

from __future__ import annotations

import signal

import pytest
import trio

from tests.conftest import Dial
from tests.kit.eventually import eventually
from tests.kit.raw_client import open_connection
from tests.kit.servers import Server, ServerKind, running_server

CONFIG = """
lame_duck_duration: "30s"
lame_duck_grace_period: "3s"
"""


async def test_clients_are_notified_then_closed(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        client, old = await dial(server), await dial(server)
        await client.connect(protocol=1)
        await old.connect(protocol=0)
        started = trio.current_time()
        server.signal(signal.SIGUSR2)
        info = await client.expect_info(ldm=True)
        assert "connect_urls" not in info
        await old.ping_pong()
        await client.expect_closed(within_s=15)
        await old.expect_closed(within_s=15)
        assert trio.current_time() - started > 2.5
        assert await trio.to_thread.run_sync(server.wait_exit) == 0


async def test_messages_flow_during_the_grace_period(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        c = await dial(server)
        await c.connect(protocol=1)
        server.signal(signal.SIGUSR2)
        await c.expect_info(ldm=True)
        await c.subscribe("during")
        await c.send(b"PUB during 2\r\nhi\r\n")
        await c.expect(b"MSG during 1 2\r\nhi\r\n")
        server.signal(signal.SIGINT)
        await c.expect_closed()
        assert await trio.to_thread.run_sync(server.wait_exit) == 0


async def test_listener_is_closed(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        c = await dial(server)
        await c.connect(protocol=1)
        server.signal(signal.SIGUSR2)
        await c.expect_info(ldm=True)
        await eventually(lambda: is_refused(server), what="the listener to close")
        server.signal(signal.SIGINT)
        await trio.to_thread.run_sync(server.wait_exit)


async def is_refused(server: Server) -> bool:
    try:
        stream = await open_connection(server)
    except OSError:
        return True
    await stream.aclose()
    return False


@pytest.mark.parametrize("signum", [signal.SIGUSR2, signal.SIGTERM, signal.SIGINT])
async def test_idle_server_exits_immediately(server_kind: ServerKind, signum: signal.Signals) -> None:
    async with running_server(server_kind, config=CONFIG) as server:
        server.signal(signum)
        assert await trio.to_thread.run_sync(server.wait_exit) == 0


async def test_plain_shutdown_closes_clients_without_an_error(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind) as server:
        c = await dial(server)
        await c.connect(protocol=1)
        server.signal(signal.SIGTERM)
        await c.expect_closed()
