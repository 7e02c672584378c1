"""A node that stops closes its listeners, answers requests and ends pulls before it closes any connection."""

from __future__ import annotations

import os
import signal
import socket
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final

import pytest
import trio

from tests.kit.eventually import eventually, every
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports
from tests.kit.raw_client import RawClient, parse_message, raw_client
from tests.kit.servers import ServerKind, running_server

OURS: Final = ServerKind.NATSFLEET
PULLS: Final = 2000


def is_refused(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex(("127.0.0.1", port)) != 0


@pytest.mark.parametrize("routers", [1, 2])
async def test_all_listeners_close_before_jetstream_has_stopped(tmp_path: Path, routers: int) -> None:
    ports = websocket, leafnodes, routes, gateways = free_ports(4)
    config = f"""
        server_name: n1, fleet {{ routers: {routers} }}, jetstream {{ store_dir: "{tmp_path}" }}
        accounts {{ SYS {{}} }}, system_account: SYS
        websocket {{ listen: "127.0.0.1:{websocket}", no_tls: true }}
        leafnodes {{ listen: "127.0.0.1:{leafnodes}" }}
        cluster {{ name: C, listen: "127.0.0.1:{routes}", routes: ["nats://127.0.0.1:{routes}"] }}
    """
    if routers == 1:
        config += f'gateway {{ name: C, listen: "127.0.0.1:{gateways}" }}'
    async with running_server(OURS, config=config) as server, raw_client(server) as client:
        await client.connect()
        role = server.role_pid("nf-jetstream")
        os.kill(role, signal.SIGSTOP)
        server.signal(signal.SIGTERM)
        await eventually(lambda: all(map(is_refused, (server.client_port, *ports))), within_s=3, what="closed ports")
        await client.ping_pong()
        os.kill(role, signal.SIGCONT)
        await client.expect_closed()


@pytest.mark.parametrize("routers", [1, 2])
@pytest.mark.parametrize("subject", ["S.a", "$JS.API.STREAM.INFO.S"])
async def test_single_server_closes_a_client_instead_of_denying_its_stream(
    tmp_path: Path, routers: int, subject: str
) -> None:
    async def keep_requesting(client: RawClient) -> None:
        with suppress(trio.BrokenResourceError):
            async for _ in every(0.002):
                await client.send(f"PUB {subject} answer 0\r\n\r\n".encode())

    config = f'fleet {{ routers: {routers} }}, jetstream {{ store_dir: "{tmp_path}" }}'
    async with running_server(OURS, config=config) as server, jetstream_client(server) as js:
        await js.create_stream("S")
        await js.client.subscribe("answer", sid="answers")
        js.client.answers_pings = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_requesting, js.client)
            assert b"NATS/1.0 503" not in await js.client.next_item()
            server.signal(signal.SIGTERM)
            while item := await js.client.next_item():
                assert b"NATS/1.0 503" not in item
            nursery.cancel_scope.cancel()


async def test_lame_duck_mode_refuses_leafnodes() -> None:
    (port,) = free_ports(1)
    config = f'leafnodes {{ listen: "127.0.0.1:{port}" }}'
    async with running_server(OURS, config=config) as server, raw_client(server) as client:
        await client.connect()
        server.signal(signal.SIGUSR2)
        await eventually(lambda: is_refused(port), within_s=3, what="a closed port")


async def read_statuses(client: RawClient, count: int) -> set[bytes]:
    """Send nothing meanwhile. A PONG that reaches the closed socket would reset it, and discard the unread output."""
    client.answers_pings, statuses = False, []
    while len(statuses) < count:
        if (item := await client.next_item()) != b"PING\r\n":
            statuses.append(parse_message(item).header.splitlines()[0])
    return set(statuses)


@pytest.mark.parametrize("place", ["routers", "leafnode"])
async def test_every_waiting_inbox_is_told_before_the_close(tmp_path: Path, place: str) -> None:
    (port,) = free_ports(1)
    config = f"""
        fleet {{ routers: 2 }}, jetstream {{ store_dir: "{tmp_path}", domain: hub }}
        leafnodes {{ listen: "127.0.0.1:{port}" }}
    """
    async with AsyncExitStack() as stack:
        server = entry = await stack.enter_async_context(running_server(OURS, config=config))
        js = await stack.enter_async_context(jetstream_client(server))
        await js.create_stream("S")
        await js.create_consumer("S", "C", max_waiting=4 * PULLS)
        if place == "leafnode":
            remote = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{port}" }}] }}'
            entry = await stack.enter_async_context(running_server(OURS, config=remote))
        clients = [await stack.enter_async_context(jetstream_client(entry)) for _ in range(4)]
        for number, each in enumerate(clients):
            await eventually(lambda each=each: each.is_available(domain="hub"), what="the API")  # type: ignore[misc]
            inbox = f"{'long' * 50}.{number}"
            await each.client.subscribe(f"{inbox}.*", sid="pulls")
            pull = f"PUB $JS.hub.API.CONSUMER.MSG.NEXT.S.C {inbox}.%d 0\r\n\r\n".encode()
            await each.client.send(b"".join(pull % at for at in range(PULLS)))

        async def all_wait() -> bool:
            return bool((await js.api("CONSUMER.INFO.S.C"))["num_waiting"] == len(clients) * PULLS)

        await eventually(all_wait, what="all pulls")
        server.signal(signal.SIGTERM)
        for each in clients:
            assert await read_statuses(each.client, PULLS) == {b"NATS/1.0 409 Server Shutdown"}
