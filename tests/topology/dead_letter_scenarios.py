"""Dead letter scenarios. nats-server does not have the feature."""

from __future__ import annotations

from tests.kit.dead_letters import TARGET_KEY
from tests.topology.sites import WAIT_S


async def dead_letters(session):
    target, payloads = f"DEAD{session.name}", [b"terminated", b"exhausted"]
    await session.stream(name=target, subjects=[])
    await session.stream(retention="workqueue")
    await session.fill(payloads)
    config = {"durable_name": "C", "ack_policy": "explicit", "max_deliver": 1, "metadata": {TARGET_KEY: target}}
    await session.api(f"CONSUMER.CREATE.{session.name}.C", stream_name=session.name, config=config)
    consumer = await session.pull_consumer()
    for response in (b"+TERM", b"-NAK"):
        [message] = await consumer.fetch(1, WAIT_S)
        await session.nc.request(message.reply, response, WAIT_S)
    assert await session.stored(target, len(payloads)) == payloads
    assert (await session.js.get_msg(target, 2)).headers["Natsfleet-Dead-Letter-Reason"] == "max_deliver"
    assert await session.stored(session.name, 0) == []


SCENARIOS = [dead_letters]
