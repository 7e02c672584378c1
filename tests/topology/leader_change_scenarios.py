"""Requests during changes of leader. nats-server fails some of them."""

from __future__ import annotations

import asyncio

from tests.topology.sites import WAIT_S

STEP_DOWNS = 3
BURST = 5


async def step_downs(session):
    """Publishes, pulls, acks and API requests are each answered at the first attempt, and the publishes stay in order."""
    await session.stream()
    consumer, published = await session.pull_consumer(), []

    async def step_down():
        for _ in range(STEP_DOWNS if session.site.leader else 0):
            await session.api(f"STREAM.LEADER.STEPDOWN.{session.name}")
        await session.api(f"STREAM.INFO.{session.name}")

    async def work():
        for message in [message for _ in range(BURST) for message in await consumer.fetch(1, WAIT_S)]:
            assert message.metadata.num_delivered == 1
            await message.ack_sync(WAIT_S)

    changes = asyncio.create_task(step_down())
    while not (published and changes.done()):
        burst = [b"%d" % (len(published) + number) for number in range(BURST)]
        publishes = [session.js.publish(session.subject, payload) for payload in burst]
        await asyncio.gather(work(), *publishes, session.api(f"CONSUMER.INFO.{session.name}.C"))
        published += burst
    await changes
    assert await session.stored(session.name, len(published)) == published
