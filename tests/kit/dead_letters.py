"""Sets up and reads dead letter streams."""

from __future__ import annotations

from base64 import b64decode
from typing import Any

from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message

TARGET_KEY = "natsfleet.dead_letter.stream"
CAUSES_KEY = "natsfleet.dead_letter.on"


async def create_streams(js: JetStreamClient, *, target: dict[str, Any] | None = None, **origin: Any) -> None:
    """Create the work queue JOBS, whose consumer C sends dead letters to DEAD after two deliveries."""
    await js.create_stream("DEAD", **(target or {}))
    await js.create_stream("JOBS", **{"retention": "workqueue", **origin})
    await js.create_consumer("JOBS", "C", max_deliver=2, metadata={TARGET_KEY: "DEAD"})


async def respond(js: JetStreamClient, *responses: bytes) -> None:
    """Pull a message from C for each response, and send the response."""
    for response in responses:
        await js.pull("JOBS", "C", 1)
        await js.ack(await js.next_delivery(), response)


async def read_stream(js: JetStreamClient, stream: str) -> list[Message]:
    """Return all messages of a stream."""
    messages, seq = [], 0
    for _ in range((await js.state(stream))["messages"]):
        stored = (await js.api(f"STREAM.MSG.GET.{stream}", seq=seq + 1, next_by_subj=">"))["message"]
        seq, header, payload = stored["seq"], b64decode(stored.get("hdrs", "")), b64decode(stored.get("data", ""))
        messages.append(Message(subject=stored["subject"], sid="", reply="", header=header, payload=payload))
    return messages


async def read_payloads(js: JetStreamClient, stream: str) -> list[bytes]:
    """Return all payloads of a stream."""
    return [message.payload for message in await read_stream(js, stream)]
