"""Times what applications do every day, one request at a time, through nats.py."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial

import nats
from nats.js.api import DeliverPolicy

KEYS = 20
SETTLE_S = 0.2
"""The time for followers to apply the keys and to start answering gets."""
PAYLOAD = b"x" * 128


class Operations:
    """One round on one deployment. Every stream gets the `metadata`."""

    def __init__(self, client: nats.NATS, *, replicas: int, metadata: dict[str, str], count: int) -> None:
        self._js = client.jetstream(timeout=30)
        self._add_stream = partial(self._js.add_stream, num_replicas=replicas, metadata=metadata)
        self._count = count
        self._means_ms: dict[str, float] = {}

    async def run(self) -> dict[str, float]:
        """Return the mean time that a client has waited for each kind of operation, in milliseconds."""
        js, few = self._js, max(3, self._count // 10)
        await self._time("create a stream", lambda at: self._add_stream(name=f"S{at}"), count=few)
        await self._time_messages(few)
        await self._time_keys(few)
        await self._time("delete a stream", lambda at: js.delete_stream(f"S{at}"), count=few)
        return self._means_ms

    async def _time(
        self, name: str, operation: Callable[[int], Awaitable[object]], *, count: int = 0, clients: int = 1
    ) -> None:
        async def repeat() -> None:
            for at in range(count or self._count):
                await operation(at)

        start = time.monotonic()
        await asyncio.gather(*(repeat() for _ in range(clients)))
        self._means_ms[name] = (time.monotonic() - start) * 1000 / (count or self._count)

    async def _time_messages(self, few: int) -> None:
        """Each operation takes turns among three streams, so that no result depends on where one leader is."""
        js = self._js
        for at in range(3):
            await self._add_stream(name=f"M{at}", storage="memory")
        await self._time("publish", lambda at: js.publish(f"S{at % 3}", PAYLOAD))
        await self._time("publish, 8 clients", lambda at: js.publish(f"S{at % 3}", PAYLOAD), clients=8)
        await self._time("publish to a memory stream", lambda at: js.publish(f"M{at % 3}", PAYLOAD))
        await self._time("create a durable", lambda at: js.add_consumer(f"S{at % 3}", durable_name=f"d{at}"), count=few)
        pulls = [await js.pull_subscribe_bind(f"d{at}", f"S{at}") for at in range(3)]

        async def work(at: int, *, is_confirmed: bool) -> None:
            [message] = await pulls[at % 3].fetch(1)
            await (message.ack_sync(timeout=30) if is_confirmed else message.ack())

        await self._time("fetch and ack", partial(work, is_confirmed=False))
        await self._time("fetch and confirmed ack", partial(work, is_confirmed=True))

    async def _time_keys(self, few: int) -> None:
        js = self._js
        for at in range(3):
            await self._add_stream(name=f"KV_{at}", subjects=[f"$KV.{at}.>"], max_msgs_per_subject=1, allow_direct=True)
        buckets = [await js.key_value(str(at)) for at in range(3)]
        await asyncio.gather(*(bucket.put(str(key), PAYLOAD) for bucket in buckets for key in range(KEYS)))

        async def get(at: int) -> None:
            await buckets[at % 3].get(str(at % KEYS))

        async def watch(at: int) -> None:
            policy = DeliverPolicy.LAST_PER_SUBJECT
            updates = await js.subscribe(
                f"$KV.{at % 3}.>", stream=f"KV_{at % 3}", ordered_consumer=True, deliver_policy=policy
            )
            for _ in range(KEYS):
                await updates.next_msg(30)
            await updates.unsubscribe()

        await asyncio.sleep(SETTLE_S)
        await self._time("get a key", get)
        gets = asyncio.create_task(self._time("get a key beside a writer", get))
        while not gets.done():
            for bucket in buckets:
                await bucket.put("0", PAYLOAD)
        await gets
        await self._time("start a watch on 20 keys", watch, count=few)
