"""The rolling upgrade from the NATS documentation: two servers, a temporary third, and minimal client disruption."""

from __future__ import annotations

import asyncio
import functools
import itertools
import signal
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import nats
import pytest
from nats.aio.client import Client
from nats.aio.msg import Msg

from tests.kit.eventually import eventually, pace
from tests.kit.ports import free_ports
from tests.kit.servers import Server, ServerKind, start_server

OURS, REAL = ServerKind.NATSFLEET, ServerKind.NATS_SERVER
TEST_TIMEOUT_S = 90.0
WAIT_S = 15.0
GAP_S = 5.0
"""Upper bound on the time nats-py takes to reconnect to another server."""

UPGRADES = {"ours": (OURS, OURS), "real to ours": (REAL, OURS), "ours to real": (OURS, REAL)}

upgrades = pytest.mark.parametrize("upgrade", UPGRADES)


def in_asyncio(scenario: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run an async test in its own asyncio loop with a timeout."""

    @functools.wraps(scenario)
    def test(**fixtures: str) -> None:
        asyncio.run(asyncio.wait_for(scenario(**fixtures), TEST_TIMEOUT_S))

    return test


async def wait_until(condition: Callable[[], bool], what: Callable[[], str]) -> None:
    """Poll until `condition` holds. Fail on timeout."""
    await eventually(condition, within_s=WAIT_S, error=lambda: AssertionError(f"not within {WAIT_S} s: {what()}"))


class Node:
    """A server that keeps its ports when its binary is replaced."""

    def __init__(self, name: str, client_port: int, cluster_port: int, *, cluster: str) -> None:
        self.cluster = cluster
        self.name, self.client_port, self.cluster_port = name, client_port, cluster_port
        self.server: Server | None = None

    @property
    def url(self) -> str:
        """The client URL."""
        return f"nats://127.0.0.1:{self.client_port}"

    async def start(self, kind: ServerKind, *routes: Node) -> None:
        """Start the server from command-line flags, as the documentation does."""
        flags = ["-D", "-cluster", f"nats://localhost:{self.cluster_port}"]
        if self.cluster:
            flags += ["-cluster_name", self.cluster]
        if routes:
            flags += ["-routes", ",".join(f"nats://localhost:{node.cluster_port}" for node in routes)]
        listen = f"127.0.0.1:{self.client_port}"
        self.server = await asyncio.to_thread(lambda: start_server(kind, args=flags, listen=listen))

    async def stop(self) -> None:
        """Stop the server with SIGINT and check that no process remains."""
        server, self.server = self.server, None
        if server is None:
            return
        server.signal(signal.SIGINT)
        await asyncio.to_thread(server.stop)


class Subscriber:
    """A nats-py client that subscribes to `>` and records sequence numbers and reconnects."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.received: list[int] = []
        self.reconnects = 0

    @classmethod
    async def connect(cls, node: Node) -> Subscriber:
        """Connect with a single URL. The client discovers the other servers through INFO."""
        client = Client()
        self = cls(client)

        async def on_reconnect() -> None:
            self.reconnects += 1

        async def ignore(_: Exception) -> None:
            pass  # Connection errors are expected.

        await client.connect(
            [node.url],
            reconnected_cb=on_reconnect,
            error_cb=ignore,
            reconnect_time_wait=0.05,
            max_reconnect_attempts=-1,
        )
        await client.subscribe(">", cb=self._on_message)
        await client.flush()
        return self

    async def _on_message(self, message: Msg) -> None:
        if message.subject == "walk":
            self.received.append(int(message.data))

    @property
    def connected_port(self) -> int:
        """The current server's port, or 0 while disconnected."""
        url = self.client.connected_url
        return (url.port or 0) if self.client.is_connected and url is not None else 0


class RollingUpgrade:
    """A cluster, its subscribers and a publisher of sequence numbers."""

    def __init__(self, stack: AsyncExitStack, *, nodes: int, cluster: str) -> None:
        self._stack = stack
        self.named = bool(cluster)
        ports = free_ports(2 * nodes)
        self.nodes = [
            Node("ABC"[index], ports[2 * index], ports[2 * index + 1], cluster=cluster) for index in range(nodes)
        ]
        for node in self.nodes:
            stack.push_async_callback(node.stop)
        self.subscribers: list[Subscriber] = []
        self.sent = 0
        self.sent_at: list[float] = []

    async def subscribe(self, node: Node, *, count: int) -> None:
        """Add `count` subscribers on `node`."""
        for _ in range(count):
            subscriber = await Subscriber.connect(node)
            self._stack.push_async_callback(subscriber.client.close)
            self.subscribers.append(subscriber)

    async def wait_for_delivery(self, publish_node: Node) -> None:
        """Continue publishing the sequence until every subscriber receives a new message."""
        client = await nats.connect(publish_node.url, allow_reconnect=False)
        start = self.sent
        try:

            async def publish_unless_delivered() -> bool:
                if all(subscriber.received and subscriber.received[-1] >= start for subscriber in self.subscribers):
                    return True
                self.sent_at.append(time.monotonic())
                await client.publish("walk", b"%d" % self.sent)
                self.sent += 1
                await client.flush()
                return False

            await eventually(
                publish_unless_delivered,
                within_s=WAIT_S,
                poll_s=0.005,
                error=lambda: AssertionError([(each.connected_port, each.received[-1:]) for each in self.subscribers]),
            )
        finally:
            await client.close()

    async def wait_for_discovery(self, *nodes: Node) -> None:
        """Wait until all subscribers have discovered `nodes`."""
        expected = {node.client_port for node in nodes}

        def known() -> bool:
            return all(expected <= {url.port for url in subscriber.client.servers} for subscriber in self.subscribers)

        await wait_until(
            known, lambda: str([[u.netloc for u in subscriber.client.servers] for subscriber in self.subscribers])
        )

    async def replace(self, node: Node, *, by: ServerKind | None, routes: tuple[Node, ...], publish_node: Node) -> None:
        """Stop `node` while publishing on another, wait for its clients to reconnect, and start its replacement."""
        moving = [subscriber for subscriber in self.subscribers if subscriber.connected_port == node.client_port]
        staying = [subscriber for subscriber in self.subscribers if subscriber not in moving]
        reconnects = {id(subscriber): subscriber.reconnects for subscriber in self.subscribers}
        first = self.sent
        # nats-py may swallow a cancellation.
        stop_event = asyncio.Event()
        publishing = asyncio.create_task(self._publish_at(publish_node, stop_event))
        try:
            await node.stop()
            others = {other.client_port for other in self.nodes if other.server is not None}
            await wait_until(
                lambda: all(subscriber.connected_port in others for subscriber in moving),
                lambda: str([o.connected_port for o in moving]),
            )
            if by is not None:
                await node.start(by, *routes)
        finally:
            stop_event.set()
            await publishing
        numbers = range(first, self.sent)
        await self.wait_for_delivery(publish_node)
        if by is not None:
            await self.wait_for_delivery(node)
        assert all(subscriber.reconnects == reconnects[id(subscriber)] for subscriber in staying), (
            "clients of other servers must not reconnect"
        )
        assert all(subscriber.reconnects > reconnects[id(subscriber)] for subscriber in moving)
        for subscriber in self.subscribers:
            self._check_received(subscriber, numbers, gaps_max=subscriber.reconnects - reconnects[id(subscriber)])

    async def _publish_at(self, publish_node: Node, stop_event: asyncio.Event) -> None:
        client = await nats.connect(publish_node.url, allow_reconnect=False)
        try:
            while not stop_event.is_set():
                self.sent_at.append(time.monotonic())
                await client.publish("walk", b"%d" % self.sent)
                self.sent += 1
                await client.flush()
                await pace(0.005, why="the rate of the load")
        finally:
            await client.close()

    def _check_received(self, subscriber: Subscriber, numbers: range, *, gaps_max: int) -> None:
        """Check in-order delivery, allowing one short gap and one duplicate per reconnect.

        A client that reconnects quickly can receive a message again if it is still in flight to the new server.
        """
        received = [number for number in subscriber.received if number in numbers]
        assert received == sorted(received) and len(received) - len(set(received)) <= gaps_max, received
        received = sorted(set(received))
        edges = [numbers.start - 1, *received, numbers.stop]
        gaps = [(before + 1, after - 1) for before, after in itertools.pairwise(edges) if after != before + 1]
        # As in nats-server, a server with a generated cluster name briefly drops its routes to adopt a greater name.
        assert len(gaps) <= gaps_max or not self.named, (gaps, gaps_max, numbers)
        for start, end in gaps:
            duration = self.sent_at[end] - self.sent_at[start]
            assert duration < GAP_S, f"missed {start} to {end}, {duration:.1f} s"


@pytest.mark.parametrize("cluster", ["", "walk"], ids=["generated name", "named"])
@upgrades
@in_asyncio
async def test_rolling_upgrade(upgrade: str, cluster: str) -> None:
    before, after = UPGRADES[upgrade]
    async with AsyncExitStack() as stack:
        rollout = RollingUpgrade(stack, nodes=3, cluster=cluster)
        a, b, c = rollout.nodes
        # As in the documentation, each server lists both routes, including its own.
        await a.start(before, a, b)
        await b.start(before, a, b)
        await rollout.subscribe(a, count=4)
        await rollout.subscribe(b, count=2)
        await rollout.wait_for_delivery(a)
        await rollout.wait_for_delivery(b)
        await rollout.wait_for_discovery(a, b)
        await c.start(after, a, b)
        await rollout.wait_for_discovery(a, b, c)
        await rollout.wait_for_delivery(c)
        await rollout.replace(a, by=after, routes=(a, b), publish_node=c)
        await rollout.replace(b, by=after, routes=(a, b), publish_node=a)
        await rollout.replace(c, by=None, routes=(), publish_node=b)
        await rollout.wait_for_delivery(a)
        assert {subscriber.connected_port for subscriber in rollout.subscribers} <= {a.client_port, b.client_port}


@upgrades
@in_asyncio
async def test_rolling_upgrade_with_seed(upgrade: str) -> None:
    """The seed is replaced too. Servers discovered through it stay connected while it is down."""
    before, after = UPGRADES[upgrade]
    async with AsyncExitStack() as stack:
        rollout = RollingUpgrade(stack, nodes=3, cluster="walk")
        seed, b, c = rollout.nodes
        await seed.start(before)
        await b.start(before, seed)
        await c.start(before, seed)
        await rollout.subscribe(seed, count=3)
        await rollout.subscribe(b, count=2)
        for node in rollout.nodes:
            await rollout.wait_for_delivery(node)
        await rollout.wait_for_discovery(*rollout.nodes)
        await rollout.replace(seed, by=after, routes=(), publish_node=c)
        await rollout.replace(b, by=after, routes=(seed,), publish_node=seed)
        await rollout.replace(c, by=after, routes=(seed,), publish_node=b)
        await rollout.wait_for_discovery(*rollout.nodes)
