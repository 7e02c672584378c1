"""When a starting server lets clients in: after the servers that it is told to dial, and with its streams."""

from __future__ import annotations

import pytest
import trio

from tests.kit.clusters import client_of, cluster_config
from tests.kit.jetstream import JETSTREAM, Asker
from tests.kit.ports import free_ports
from tests.kit.rawclient import RawClient, raw_client
from tests.kit.servers import Server, ServerFailed, ServerKind, running_server, start_server

START_S = 15.0


async def until_connected(port: int) -> None:
    """Waits until a server takes connections."""
    with trio.fail_after(START_S):
        while True:
            try:
                async with await trio.open_tcp_stream("127.0.0.1", port):
                    return
            except OSError:
                await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_a_server_that_takes_connections_is_known_to_the_others(kind: ServerKind) -> None:
    [port] = free_ports(1)
    async with running_server(kind, config=cluster_config()) as seed, trio.open_nursery() as nursery:

        async def join(task_status: trio.TaskStatus[Server]) -> None:
            config = cluster_config(routes=(seed.port("cluster"),))
            async with running_server(ServerKind.OURS, config=config, listen=f"127.0.0.1:{port}") as joiner:
                task_status.started(joiner)
                await trio.sleep_forever()

        nursery.start_soon(nursery.start, join)
        await until_connected(port)
        async with raw_client(seed) as client:
            assert f"127.0.0.1:{port}" in client.info["connect_urls"]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_the_first_client_finds_streams(kind: ServerKind) -> None:
    [port] = free_ports(1)
    async with trio.open_nursery() as nursery:

        async def serve(task_status: trio.TaskStatus[Server]) -> None:
            async with running_server(kind, config=JETSTREAM, listen=f"127.0.0.1:{port}") as server:
                task_status.started(server)
                await trio.sleep_forever()

        nursery.start_soon(nursery.start, serve)
        await until_connected(port)
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            client = RawClient(stream)
            await client.read_greeting()
            asker = await Asker(await client.connect(headers=True, no_responders=True)).open()
            assert (await asker.api("INFO"))["streams"] == 0
        nursery.cancel_scope.cancel()


async def test_a_server_whose_route_is_dead_serves_all_the_same() -> None:
    config = cluster_config(routes=tuple(free_ports(1)))
    async with running_server(ServerKind.OURS, config=config) as server, client_of(server) as client:
        await client.ping_pong()


async def test_a_port_in_use_is_refused_though_listening_comes_later() -> None:
    async with running_server(ServerKind.OURS) as first:
        config, address = cluster_config(routes=tuple(free_ports(1))), f"127.0.0.1:{first.client_port}"
        with pytest.raises(ServerFailed, match="address already in use"):
            await trio.to_thread.run_sync(lambda: start_server(ServerKind.OURS, config=config, listen=address))
