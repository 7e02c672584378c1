"""Sets up and reads consumers that are ordered by key."""

from __future__ import annotations

from typing import Any

from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message

ORDER_KEY = "natsfleet.order.key"


async def create_ordered(js: JetStreamClient, keys: str, *, stream: str = "S", **config: Any) -> None:
    """Create a stream with a message on `STREAM.LETTER` for each letter, and a consumer C that is ordered by subject."""
    await js.create_stream_when_ready(stream, **config)
    await js.create_consumer(stream, "C", metadata={ORDER_KEY: "subject"})
    for key in keys:
        await js.publish(f"{stream}.{key}")


async def take_available(js: JetStreamClient, stream: str = "S") -> dict[int, Message]:
    """Return all that the consumer C delivers without waiting, by stream sequence."""
    await js.pull(stream, "C", {"batch": 1000, "no_wait": True})
    taken = {}
    while (message := await js.client.expect_message()).reply:
        taken[int(message.reply.split(".")[-4])] = message
    assert b" 404 " in message.header, message
    return taken


async def acknowledge(js: JetStreamClient, seq: int, stream: str = "S") -> None:
    """Acknowledge a message that the consumer C has delivered to any client."""
    assert (await js.request(f"$JS.ACK.{stream}.C.1.{seq}.1.0.0", b"+ACK")).header == b""
