"""A starting server accepts clients only after it has tried its configured routes and started JetStream."""

from __future__ import annotations

import pytest
import trio

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.jetstream import JETSTREAM, JetStreamClient
from tests.kit.ports import free_ports
from tests.kit.raw_client import RawClient, raw_client
from tests.kit.servers import Server, ServerError, ServerKind, running_server, start_server

START_S = 15.0


async def wait_for_port(port: int) -> None:
    with trio.fail_after(START_S):
        while True:
            try:
                async with await trio.open_tcp_stream("127.0.0.1", port):
                    return
            except OSError:
                await trio.lowlevel.checkpoint()


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
@pytest.mark.mixed
async def test_routes_connect_before_clients_are_accepted(kind: ServerKind) -> None:
    [port] = free_ports(1)
    async with running_server(kind, config=cluster_config()) as seed, trio.open_nursery() as nursery:

        async def join(task_status: trio.TaskStatus[Server]) -> None:
            config = cluster_config(routes=(seed.port("cluster"),))
            async with running_server(ServerKind.NATSFLEET, config=config, listen=f"127.0.0.1:{port}") as joiner:
                task_status.started(joiner)
                await trio.sleep_forever()

        nursery.start_soon(nursery.start, join)
        await wait_for_port(port)
        async with raw_client(seed) as client:
            assert f"127.0.0.1:{port}" in client.info["connect_urls"]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_jetstream_is_ready_for_first_client(kind: ServerKind) -> None:
    [port] = free_ports(1)
    async with trio.open_nursery() as nursery:

        async def serve(task_status: trio.TaskStatus[Server]) -> None:
            async with running_server(kind, config=JETSTREAM, listen=f"127.0.0.1:{port}") as server:
                task_status.started(server)
                await trio.sleep_forever()

        nursery.start_soon(nursery.start, serve)
        await wait_for_port(port)
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            client = RawClient(stream)
            await client.read_initial_info()
            requester = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
            assert (await requester.api("INFO"))["streams"] == 0
        nursery.cancel_scope.cancel()


async def test_unreachable_route_does_not_block_startup() -> None:
    config = cluster_config(routes=tuple(free_ports(1)))
    async with running_server(ServerKind.NATSFLEET, config=config) as server, connected_client(server) as client:
        await client.ping_pong()


async def test_port_conflict_is_detected_with_deferred_listen() -> None:
    async with running_server(ServerKind.NATSFLEET) as first:
        config, address = cluster_config(routes=tuple(free_ports(1))), f"127.0.0.1:{first.client_port}"
        with pytest.raises(ServerError, match="address already in use"):
            await trio.to_thread.run_sync(lambda: start_server(ServerKind.NATSFLEET, config=config, listen=address))
