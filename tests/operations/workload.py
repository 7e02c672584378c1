"""Publishers, pull and push consumers, requests and an edge site, all with the retries of an ordinary application."""

import asyncio
import time
from collections import defaultdict
from contextlib import suppress
from functools import partial
from itertools import pairwise

import nats
from nats.js.api import ConsumerConfig

from tests.kit.eventually import eventually, rate_limited_count

RATE, LIGHT_RATE = 50, 15
TIMEOUT_S = 0.5
PAUSE_MAX_S = 3
HUB = [f"nats://127.0.0.1:{port}" for port in (4222, 4223, 4224)]
TRANSIENT = (nats.errors.Error, TimeoutError)


class Workload:
    """`rate` is the messages per second of each publisher and of the requester. `options` are those of `nats.connect`."""

    def __init__(self, *, has_edge=True, rate=RATE, **options):
        self._has_edge, self._rate, self._options = has_edge, rate, options
        self._clients = []
        self._is_publishing = True
        self._times = defaultdict(list)
        self._numbers = defaultdict(set)

    async def run_during(self, operation):
        """Run a blocking operation under load and check that nothing was lost.

        Return the longest pause per activity.
        """
        js = (await self._connect(HUB)).jetstream()
        await js.add_stream(name="ORDERS", subjects=["orders"], num_replicas=3)
        receivers = [asyncio.create_task(item) for item in await self._receivers()]
        streams, publishing = {"ORDERS": "publish"}, [self._publish("publish", js, "orders")]
        if self._has_edge:
            edge = (await self._connect(["nats://127.0.0.1:4225"])).jetstream()
            streams["EVENTS_edge"] = "edge publish"
            publishing.append(self._publish("edge publish", edge, "events.edge.a"))
        publishers = asyncio.gather(*publishing)
        try:
            await eventually(self._is_flowing, within_s=30)
            start = time.monotonic()
            await asyncio.to_thread(operation)
            end = time.monotonic()
            self._is_publishing = False
            await asyncio.wait_for(publishers, 30)
            await eventually(self._is_delivered, within_s=90)
            for stream, activity in streams.items():
                assert (await js.stream_info(stream)).state.messages == len(self._numbers[activity])
        finally:
            print({name: len(numbers) for name, numbers in self._numbers.items()})
            for task in (publishers, *receivers):
                task.cancel()
            await asyncio.gather(*(client.close() for client in self._clients), return_exceptions=True)
        gaps = {
            name: [b - a for a, b in pairwise([*times, end]) if b > start and a < end]
            for name, times in self._times.items()
        }
        return {name: round(max(item), 2) for name, item in sorted(gaps.items())}

    async def _is_flowing(self):
        return len(self._times) == (6 if self._has_edge else 4)

    async def _is_delivered(self):
        numbers = self._numbers
        return (
            numbers["publish"] == numbers["pull"] == numbers["push"]
            and numbers["edge publish"] == numbers["edge to hub"]
        )

    async def _connect(self, servers):
        async def ignore(error):
            """Disconnects are expected during the drill."""

        first = len(self._clients) % len(servers)
        client = await nats.connect(
            servers[first:] + servers[:first],
            dont_randomize=True,
            reconnect_time_wait=0.1,
            max_reconnect_attempts=-1,
            error_cb=ignore,
            **self._options,
        )
        self._clients.append(client)
        return client

    def _count(self, activity, number):
        self._numbers[activity].add(int(number))
        self._times[activity].append(time.monotonic())

    async def _receivers(self):
        pull, push, service, requester = [await self._connect(HUB) for _ in range(4)]

        async def echo(message):
            await message.respond(message.data)

        await service.subscribe("echo", cb=echo)
        consumers = [("push", "ORDERS", "orders"), *[("edge to hub", "EVENTS_edge", "events.>")] * self._has_edge]
        for activity, stream, subject in consumers:
            await push.jetstream().subscribe(
                subject,
                stream=stream,
                durable="push",
                config=ConsumerConfig(ack_wait=2),
                cb=partial(self._on_message, activity),
                manual_ack=True,
            )
        subscription = await pull.jetstream().pull_subscribe("orders", "pull", config=ConsumerConfig(ack_wait=2))
        return self._pull(subscription), self._request(requester)

    async def _on_message(self, activity, message):
        self._count(activity, message.data)
        await message.ack()

    async def _publish(self, activity, js, subject):
        number = 1
        async for _ in rate_limited_count(self._rate):
            with suppress(*TRANSIENT):
                await js.publish(subject, b"%d" % number, timeout=TIMEOUT_S, headers={"Nats-Msg-Id": str(number)})
                self._count(activity, number)
                number += 1
                if not self._is_publishing:
                    return

    async def _pull(self, subscription):
        async for _ in rate_limited_count(10 * self._rate):
            with suppress(*TRANSIENT):
                for message in await subscription.fetch(1, timeout=TIMEOUT_S):
                    await self._on_message("pull", message)

    async def _request(self, client):
        async for number in rate_limited_count(self._rate):
            with suppress(*TRANSIENT):
                self._count("request", (await client.request("echo", b"%d" % number, timeout=TIMEOUT_S)).data)


def run_under_load(operation, **options):
    """Run an operation on the hub under a `Workload`, and check that it pauses no publisher for long."""
    pauses = asyncio.run(Workload(**options).run_during(operation))
    print("longest pauses:", pauses)
    assert pauses["publish"] <= PAUSE_MAX_S, pauses
