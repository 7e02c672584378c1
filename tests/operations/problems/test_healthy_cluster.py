"""A busy cluster without a fault raises no alert and nothing critical, even through a rolling restart."""

import asyncio
import signal
import time
from collections import Counter
from contextlib import ExitStack, suppress

import httpx
import nats
import nats.errors
import pytest
from nats.js.api import ConsumerConfig

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually, rate_limited_count
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.ports import free_ports
from tests.kit.prometheus import running_prometheus
from tests.kit.small_disks import small_disk

DURATION_S = 1800 if is_long_run() else 200
LONG_JOB_S = 150
NODES = ("n1", "n2", "n3")


class Applications:
    """`done` counts the finished messages by stream."""

    def __init__(self, client):
        self.client, self.js, self.done = client, client.jetstream(), Counter()

    async def publish(self, stream, per_second, count=1):
        async for _ in rate_limited_count(per_second):
            for start in range(0, count, 100):
                sent = (self.js.publish(f"{stream}.a", bytes(200)) for _ in range(min(count - start, 100)))
                await asyncio.gather(*sent, return_exceptions=True)

    async def consume(self, stream, handle, *, batch=50, per_second=10, **config):
        subscription = await self.js.pull_subscribe("", "worker", stream=stream, config=ConsumerConfig(**config))
        async for _ in rate_limited_count(per_second):
            with suppress(nats.errors.Error, TimeoutError):
                for message in await subscription.fetch(batch, timeout=2):
                    if await handle(message):
                        await message.ack()
                        self.done[stream] += 1

    async def succeed(self, message):
        return True

    async def succeed_at_last(self, message):
        return message.metadata.num_delivered >= 3

    async def postpone(self, message):
        if message.metadata.num_delivered == 1:
            await message.nak(delay=100)
        return message.metadata.num_delivered > 1

    async def work_long(self, message):
        async for number in rate_limited_count(1 / 5):
            await message.in_progress()
            if number * 5 > LONG_JOB_S:
                return True

    async def call_service(self):
        async def respond(message):
            await message.respond(b"")

        await self.client.subscribe("service", cb=respond)
        async for _ in rate_limited_count(10):
            with suppress(nats.errors.Error, TimeoutError):
                await self.client.request("service")

    async def start(self, tasks):
        for name in ("STEADY", "BURSTS", "BACKOFF", "DELAYED", "LONG", "IDLE"):
            await self.js.add_stream(name=name, subjects=[f"{name}.a"], num_replicas=3, max_age=900)
        for number in range(20):
            await self.js.add_consumer("IDLE", durable_name=f"idle{number}")
        jobs = (
            self.consume("STEADY", self.succeed),
            self.consume("BURSTS", self.succeed, batch=10),
            self.consume("BACKOFF", self.succeed_at_last, backoff=[20, 70, 70], max_deliver=10),
            self.consume("DELAYED", self.postpone),
            self.consume("LONG", self.work_long, batch=1, ack_wait=20),
            self.publish("STEADY", 5, 20),
            self.publish("BURSTS", 1 / 170, 5000),
            self.publish("BACKOFF", 1),
            self.publish("DELAYED", 1),
            self.publish("LONG", 1 / (LONG_JOB_S + 15)),
            self.call_service(),
        )
        return [tasks.create_task(job) for job in jobs]


async def fetch_page(port, path):
    with suppress(httpx.TransportError):
        async with httpx.AsyncClient(timeout=30, trust_env=False) as client:
            response = await client.get(f"http://127.0.0.1:{port}{path}")
            return response.json() if response.status_code == 200 else None


async def restart_in_turn(fleet, monitors):
    for name, port in monitors.items():
        await eventually(lambda port=port: fetch_page(port, "/safe-to-stop"), within_s=60)
        fleet[name].signal(signal.SIGUSR2)
        await asyncio.to_thread(fleet[name].wait_exit, within_s=60)
        await asyncio.to_thread(fleet.restart, name)
        await eventually(lambda port=port: fetch_page(port, "/healthz"), within_s=60)


async def watch(fleet, monitors, clients):
    """Return the problems that any node has listed, and the number of finished messages."""
    for port in monitors.values():
        await eventually(lambda port=port: fetch_page(port, "/healthz"), within_s=60)
    client = await nats.connect([f"nats://127.0.0.1:{port}" for port in clients], max_reconnect_attempts=-1)
    applications, seen, end_s, restart = Applications(client), {}, time.monotonic() + DURATION_S, None
    async with asyncio.TaskGroup() as tasks:
        running = await applications.start(tasks)
        async for _ in rate_limited_count(1):
            for page in await asyncio.gather(*(fetch_page(port, "/problems") for port in monitors.values())):
                seen |= {(each["severity"], each["kind"]): each for each in page["problems"]} if page else {}
            if restart is None and end_s - time.monotonic() < DURATION_S * 0.6:
                restart = tasks.create_task(restart_in_turn(fleet, monitors))
            if time.monotonic() > end_s and restart.done():
                break
        while running:  # nats-py swallows a cancellation that arrives while it flushes.
            for task in running:
                task.cancel()
            _, running = await asyncio.wait(running, timeout=0.1)
    await client.close()
    return seen, applications.done


@pytest.fixture
def disks(fleet):
    """Each node has its own, because what else the machine writes would count in the forecast of the free space."""
    with ExitStack() as stack:
        for name in NODES:
            (fleet.folder / name).mkdir()
            stack.enter_context(small_disk(fleet.folder / name, megabytes=20_000))
        yield
        for name in NODES:
            fleet.kill(name)


def test_healthy_cluster_raises_nothing(fleet, disks, tmp_path):
    ports = free_ports(6)
    clients, monitors = ports[:3], dict(zip(NODES, ports[3:], strict=True))
    options = {name: {"listen": f"127.0.0.1:{port}"} for name, port in zip(NODES, clients, strict=True)}
    cluster = JetStreamCluster(fleet, options=options)
    for name, port in monitors.items():
        cluster.start(name, more=f'http: "127.0.0.1:{port}", lame_duck_duration: "30s", lame_duck_grace_period: "2s"')
    with running_prometheus(tmp_path / "prometheus", monitors.values()) as prometheus:
        seen, done = asyncio.run(watch(fleet, monitors, clients))
        fired = prometheus.query(f'max_over_time(ALERTS{{alertstate="firing"}}[{2 * DURATION_S}s])')
    print(done, *seen.values(), sep="\n")
    assert fired == [] and [kind for severity, kind in seen if severity == "critical"] == []
    assert not [kind for _, kind in seen if kind.startswith("Consumer")] and len(done) == 5
