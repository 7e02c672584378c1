"""Client-visible behaviour when the router crashes, hangs or loses its supervisor."""

from __future__ import annotations

import os
import signal
from functools import partial
from pathlib import Path
from typing import Any

import trio

from tests.cluster.supervised import eventually, has_exited
from tests.faults.router_node import RouterNode, router_node
from tests.kit.raw_client import RawClient, raw_client


def open_client(node: RouterNode) -> Any:
    """Return a context manager for a raw connection to the node."""
    return raw_client(node)  # type: ignore[arg-type]


async def check_echo(client: RawClient) -> None:
    """Check that the client receives its own publish."""
    await client.send(b"SUB faults.echo 1\r\nPUB faults.echo 2\r\nhi\r\n")
    await client.expect(b"MSG faults.echo 1 2\r\nhi\r\n")
    await client.send(b"UNSUB 1\r\n")


async def wait_until(condition: Any) -> Any:
    """Poll a condition in a thread and return its first truthy value."""
    return await trio.to_thread.run_sync(partial(eventually, condition))


async def test_clients_reconnect_after_router_is_killed(tmp_path: Path) -> None:
    with router_node(tmp_path) as node:
        first = node.node.record()
        assert first is not None
        async with open_client(node) as client:
            await client.connect()
            await check_echo(client)
            os.kill(first.pid, signal.SIGKILL)
            await client.expect_closed()
        async with open_client(node) as client:  # waits in the listen backlog during the restart
            await client.connect()
            await check_echo(client)
        restarted = await wait_until(node.node.record)
        assert restarted.pid != first.pid
        assert node.node.process.poll() is None


async def test_connections_queue_while_router_is_stopped(tmp_path: Path) -> None:
    with router_node(tmp_path) as node:
        record = node.node.record()
        assert record is not None
        os.kill(record.pid, signal.SIGSTOP)
        try:
            stream = await trio.open_tcp_stream("127.0.0.1", node.client_port)
        finally:
            os.kill(record.pid, signal.SIGCONT)
        client = RawClient(stream)
        await client.read_initial_info()
        await client.connect()
        await check_echo(client)
        await client.aclose()


async def test_router_exits_when_supervisor_is_killed(tmp_path: Path) -> None:
    with router_node(tmp_path) as node:
        record = node.node.record()
        assert record is not None
        async with open_client(node) as client:
            await client.connect()
            os.kill(node.node.pid, signal.SIGKILL)
            await client.expect_closed()
        await wait_until(lambda: has_exited(record.pid))


async def test_client_reset_does_not_affect_others(tmp_path: Path) -> None:
    with router_node(tmp_path) as node:
        async with open_client(node) as survivor:
            await survivor.connect()
            async with open_client(node) as victim:
                await victim.connect()
                await victim.send(b"PUB faults.echo 1000000\r\nonly the beginning")
                socket = victim.stream.socket  # type: ignore[attr-defined]
                # close with RST
                socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_LINGER, b"\x01\0\0\0\0\0\0\0")
            await check_echo(survivor)
