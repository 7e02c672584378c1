"""RTT-based selection of the remote cluster that serves a queue group."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
import trio

from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually, pace
from tests.kit.gateway_peer import GatewayPeer, fake_gateway, gateway_config
from tests.kit.servers import ServerKind, running_server

CONFIG = "accounts { X { users: [{user: x, password: x}] } }\nno_auth_user: x\n"
FAR_DELAY_S = 0.4


class DelayedGateway:
    """A fake remote cluster with queue subscriptions that delays its PONGs and records messages."""

    def __init__(self, peer: GatewayPeer, name: str, *, delay_s: float) -> None:
        self.messages: list[bytes] = []
        self.pings = 0
        self._peer = peer
        self._name = name
        self._delay_s = delay_s

    async def run(self) -> None:
        """Send the queue interest, then read until the connection closes."""
        await self._peer.send_command(2, "X", gateway=self._name)
        await self._peer.send(b"RS+ X job g 1\r\nRS+ X job h 1\r\n")
        await self._peer.send_command(3, "X", gateway=self._name)
        while line := await self._next():
            if line.startswith(b"RMSG X "):
                self.messages.append(line)

    async def _next(self) -> bytes:
        while (line := await self._peer.read_line_without_timeout()).upper() == b"PING":
            await pace(self._delay_s, why="the simulated RTT")
            self.pings += 1
            await self._peer.send(b"PONG\r\n")
        return line


@pytest.mark.parametrize("far", ["GB", "GC"])
async def test_queue_group_prefers_lowest_rtt(server_kind: ServerKind, far: str) -> None:
    async with AsyncExitStack() as stack:
        listeners = {name: await stack.enter_async_context(fake_gateway()) for name in ("GB", "GC")}
        config = gateway_config(remotes={name: listener.port for name, listener in listeners.items()}) + CONFIG
        server = await stack.enter_async_context(running_server(server_kind, config=config))
        clusters: dict[str, DelayedGateway] = {}
        for name, listener in listeners.items():
            peer = await stack.enter_async_context(listener.accept_and_handshake(gateway=name, gateway_iom=True))
            clusters[name] = DelayedGateway(peer, name, delay_s=FAR_DELAY_S if name == far else 0)
        client = await stack.enter_async_context(connected_client(server))
        nursery = await stack.enter_async_context(trio.open_nursery())
        for cluster in clusters.values():
            nursery.start_soon(cluster.run)
        await eventually(lambda: all(cluster.pings for cluster in clusters.values()), what="round trip times")
        [near] = set(clusters) - {far}

        async def goes_to_nearest() -> bool:
            for cluster in clusters.values():
                cluster.messages.clear()
            await client.send(b"PUB job 1\r\nx\r\n" * 5)
            await eventually(lambda: sum(len(cluster.messages) for cluster in clusters.values()) >= 5)
            return not clusters[far].messages

        await eventually(goes_to_nearest, what="delivery to the nearest cluster")
        for message in clusters[near].messages:
            assert sorted(message.split()) == sorted(b"RMSG X job | g h 1".split())
        nursery.cancel_scope.cancel()
