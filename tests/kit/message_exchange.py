"""Exchange messages of various sizes between clients of two servers."""

from __future__ import annotations

import random
from functools import cache

from tests.kit.clusters import wait_for_delivery
from tests.kit.raw_client import RawClient

SIZES = (0, 1, 100, 4_000, 65_536, 70_000, 300_000, 1_000_000)


@cache
def payload(size: int) -> bytes:
    """Return a deterministic payload that is half repetitive and half random."""
    rng = random.Random(size)
    blocks = [rng.randbytes(20) for _ in range(10)]
    pieces = (rng.choice(blocks) if rng.random() < 0.5 else rng.randbytes(20) for _ in range(size // 20 + 1))
    return b"".join(pieces)[:size]


async def assert_messages_flow(one: RawClient, other: RawClient) -> None:
    """Assert that messages of all `SIZES` arrive intact and in order in both directions, and that replies work."""
    for name, (publisher, subscriber) in {"there": (one, other), "back": (other, one)}.items():
        await subscriber.subscribe(f"{name}.*", sid="5")
        await publisher.subscribe("inbox", sid="6")
        # Interest propagates in order, so once these probes arrive the earlier subscriptions have too.
        await wait_for_delivery(subscriber, publisher, f"ready.{name}.speaker")
        await wait_for_delivery(publisher, subscriber, f"ready.{name}.listener")
        for size in SIZES:
            await publisher.publish(f"{name}.{size}", payload(size), reply="inbox")
        for size in SIZES:
            message = await subscriber.expect_message()
            assert (message.subject, message.reply) == (f"{name}.{size}", "inbox")
            assert message.payload == payload(size), (
                f"payload mismatch: sent {size} bytes, received {len(message.payload)}"
            )
        await subscriber.publish(message.reply, b"all of it")
        assert (await publisher.expect_message()).payload == b"all of it"
        await publisher.send(b"UNSUB 6\r\n")
        await subscriber.send(b"UNSUB 5\r\n")
