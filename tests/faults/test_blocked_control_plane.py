"""While the control plane is blocked for two seconds, messages keep flowing and new clients wait.

Only the Python thread is stopped, so these tests show what the engine does on its own.
"""

from __future__ import annotations

import os
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from tests.faults.canary import run_canary
from tests.kit.eventually import pace
from tests.kit.paused_thread import cpu_ticks, paused_thread
from tests.kit.raw_client import RawClient, open_connection, raw_client
from tests.kit.servers import Server, ServerKind, running_server

BLOCK_S = 2.0
AUTH_CONFIG = "authorization { user: u, password: p, timeout: 10 }"
LOGIN = {"user": "u", "pass": "p"}
RESET = struct.pack("ii", 1, 0)
DELAY_MAX_S = 0.5
"""Well below `BLOCK_S`, and well above the scheduling delay of a busy machine."""


def router_pid(server: Server) -> int:
    """Return the router's PID, which is also the ID of its Python thread."""
    return server.role_pid("nf-router")


@asynccontextmanager
async def blocked_control_plane(server: Server) -> AsyncIterator[trio.Event]:
    """Stop the control plane during the block, for at least `BLOCK_S`. The event is set once that time has elapsed."""
    elapsed = trio.Event()

    async def set_elapsed() -> None:
        await pace(started + BLOCK_S - trio.current_time(), why="the length of the fault")
        elapsed.set()

    with paused_thread(router_pid(server)):
        started = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(set_elapsed)
            yield elapsed


async def test_messages_flow_while_blocked() -> None:
    async with running_server(ServerKind.NATSFLEET, config=AUTH_CONFIG) as server, run_canary(server, **LOGIN) as pair:
        async with blocked_control_plane(server) as elapsed:
            before, pair.slowest_s = pair.round_trips, 0.0
            await elapsed.wait()
        assert pair.round_trips - before > 100
        assert pair.slowest_s < DELAY_MAX_S


async def test_client_without_auth_connects_while_blocked() -> None:
    async with running_server(ServerKind.NATSFLEET) as server, blocked_control_plane(server) as elapsed:
        async with raw_client(server) as client:
            await client.connect()
            await client.send(b"SUB a 1\r\nPUB a 2\r\nhi\r\n")
            await client.expect(b"MSG a 1 2\r\nhi\r\n")
        assert not elapsed.is_set()


async def test_authentication_completes_after_unblocking() -> None:
    async with running_server(ServerKind.NATSFLEET, config=AUTH_CONFIG) as server:
        new_clients: list[RawClient] = []
        async with blocked_control_plane(server) as elapsed:
            for _ in range(100):
                client = RawClient(await open_connection(server))
                await client.read_initial_info()  # the engine sends INFO on its own
                await client.send_connect(verbose=False, **LOGIN)
                await client.send(b"SUB a 1\r\nPING\r\n")
                new_clients.append(client)
            await elapsed.wait()
        for client in new_clients:
            await client.expect(b"PONG\r\n")
        await new_clients[0].send(b"PUB a 2\r\nhi\r\n")
        for client in new_clients:
            await client.expect(b"MSG a 1 2\r\nhi\r\n")
            await client.aclose()


async def test_reset_connections_do_not_spin_while_blocked() -> None:
    """A reset socket is always ready, so polling it while its input awaits authentication would be a busy loop."""
    async with running_server(ServerKind.NATSFLEET, config=AUTH_CONFIG) as server:
        pid = router_pid(server)
        async with blocked_control_plane(server) as elapsed:
            for _ in range(20):
                client = RawClient(await open_connection(server))
                await client.read_initial_info()
                await client.send_connect(verbose=False, **LOGIN)
                await client.send(b"PUB a 100000\r\n" + b"x" * 50_000)
                stream = client.stream
                assert isinstance(stream, trio.SocketStream)
                stream.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_LINGER, RESET)
                await stream.aclose()
            before = cpu_ticks(pid)
            await elapsed.wait()
            used_s = (cpu_ticks(pid) - before) / os.sysconf("SC_CLK_TCK")
        assert used_s < BLOCK_S / 4, f"{used_s:.2f} s of CPU time used while idle"
        async with raw_client(server) as client:
            await client.connect(**LOGIN)
