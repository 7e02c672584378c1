"""`max_connections` counts the clients of all routers of a node together."""

from __future__ import annotations

import os
import signal

import pytest

from natsfleet.router.startup import CIDS_PER_ROUTER
from tests.conftest import Dial
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind, running_server

LIMIT = 24
CONFIG = "fleet { routers: 2 }\nwebsocket { listen: '127.0.0.1:-1', no_tls: true }\nmax_connections: %d"
REFUSAL = b"-ERR 'maximum connections exceeded'\r\n"


async def fill(server: Server, dial: Dial, count: int) -> list[RawClient]:
    """Connect so many clients, and check that no router takes another."""
    clients = [await dial(server) for _ in range(count)]
    for client in clients:
        await client.connect()
    for _ in range(8):
        await (await dial(server)).expect(REFUSAL)
    return clients


# The engine accepts plain connections itself, and the control plane those with a handshake.
@pytest.mark.parametrize("is_websocket", [False, True])
async def test_limit_counts_for_the_node(dial: Dial, dial_websocket: Dial, is_websocket: bool) -> None:
    connect = dial_websocket if is_websocket else dial
    async with running_server(ServerKind.NATSFLEET, config=CONFIG % LIMIT) as server:
        clients = await fill(server, connect, LIMIT)
        of_second = [client for client in clients if client.info["client_id"] // CIDS_PER_ROUTER % 2]
        assert 0 < len(of_second) < LIMIT

        os.kill(server.role_pid("nf-router-2"), signal.SIGKILL)
        await eventually(lambda: "router-2 is ready again" in server.log_text())
        await fill(server, connect, len(of_second))


async def test_lower_limit_closes_the_surplus_of_the_node(dial: Dial) -> None:
    def count_closed() -> int:
        lines = [line for line in server.log_text().splitlines() if "to fall within max_connections" in line]
        return sum(int(line.split("Closed ")[1].split()[0]) for line in lines)

    async with running_server(ServerKind.NATSFLEET, config=CONFIG % LIMIT) as server:
        await fill(server, dial, LIMIT)
        server.write_config(CONFIG % 5)
        server.signal(signal.SIGHUP)
        await eventually(lambda: "Reloaded server configuration" in server.log_text())
        await eventually(lambda: count_closed() == LIMIT - 5)
        await fill(server, dial, 0)
