"""A consumer that is ordered by key. nats-server does not have the feature."""

from __future__ import annotations

from tests.kit.key_order import ORDER_KEY
from tests.topology.sites import WAIT_S


async def key_order(session):
    await session.stream()
    for payload in ("x1", "x2", "y1", "y2"):
        await session.js.publish(session.subject, payload.encode(), headers={"Key": payload[0]})
    config = {"durable_name": "C", "ack_policy": "explicit", "metadata": {ORDER_KEY: "header:Key"}}
    await session.api(f"CONSUMER.CREATE.{session.name}.C", stream_name=session.name, config=config)
    consumer, held = await session.pull_consumer(), {}
    for answered, response, expected in (
        (None, b"", b"x1"),
        (None, b"", b"y1"),
        (b"y1", b"+ACK", b"y2"),
        (b"x1", b"-NAK", b"x1"),
        (b"x1", b"+ACK", b"x2"),
    ):
        if answered:
            await session.nc.request(held[answered], response, WAIT_S)
        [message] = await consumer.fetch(1, WAIT_S)
        assert message.data == expected
        held[expected] = message.reply
