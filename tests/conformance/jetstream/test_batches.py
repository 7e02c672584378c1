"""Atomic batch publishing, and fast batch publishing with progress acks."""

from __future__ import annotations

from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.jetstream import JETSTREAM, JetStreamClient, header_block
from tests.kit.raw_client import RawClient

BATCH_MAX = 1000
START, APPEND, COMMIT, END = range(4)


@pytest.fixture
async def subscriber(shared_server: StartServer, login: Dial) -> RawClient:
    """A client subscribed to BATCH_ABANDONED advisories."""
    client: RawClient = await login(shared_server(JETSTREAM), headers=True)
    await client.subscribe("$JS.EVENT.ADVISORY.STREAM.BATCH_ABANDONED.>")
    await client.ping_pong()
    return client


def build_batch_headers(batch: str, seq: int, *extra: str) -> tuple[str, ...]:
    return (f"Nats-Batch-Id: {batch}", f"Nats-Batch-Sequence: {seq}", *extra)


async def test_batch_with_gap_is_abandoned(js: JetStreamClient, subscriber: RawClient) -> None:
    await js.create_stream("GAPS", allow_atomic=True)
    assert (await js.request("GAPS.a", b"1", headers=header_block(*build_batch_headers("g", 1)))).payload == b""
    ack = await js.publish("GAPS.a", b"3", *build_batch_headers("g", 3, "Nats-Batch-Commit: 1"))
    assert ack["error"]["err_code"] == 10176
    body = (await subscriber.expect_message()).json()
    assert body["type"] == "io.nats.jetstream.advisory.v1.stream_batch_abandoned"
    assert (body["stream"], body["batch"], body["reason"]) == ("GAPS", "g", "incomplete")
    assert (await js.state("GAPS"))["messages"] == 0


async def test_oversized_batch_is_abandoned(js: JetStreamClient, subscriber: RawClient) -> None:
    await js.create_stream("LARGE", allow_atomic=True)
    for seq in range(1, BATCH_MAX + 1):
        headers = header_block(*build_batch_headers("l", seq))
        await js.client.send(b"HPUB LARGE.a %d %d\r\n%sx\r\n" % (len(headers), len(headers) + 1, headers))
    ack = await js.publish("LARGE.a", b"x", *build_batch_headers("l", BATCH_MAX + 1, "Nats-Batch-Commit: 1"))
    assert ack["error"]["err_code"] == 10199
    assert (await subscriber.expect_message()).json()["reason"] == "large"
    assert (await js.state("LARGE"))["messages"] == 0


class FastBatch:
    """A fast batch publisher. Each reply subject encodes the message's position in the batch."""

    def __init__(self, js: JetStreamClient, batch: str, *, flow: int = 2, gap: str = "fail") -> None:
        self._js = js
        self._reply_prefix = f"_INBOX.fast.{batch}.{flow}.{gap}"

    async def send(self, seq: int | str, step: int, payload: bytes = b"x") -> None:
        reply = f"{self._reply_prefix}.{seq}.{step}.$FI".encode()
        await self._js.client.send(b"PUB FAST.a %s %d\r\n%s\r\n" % (reply, len(payload), payload))

    async def next_response(self) -> dict[str, Any]:
        response: dict[str, Any] = (await self._js.client.expect_message()).json()
        return response


async def test_fast_batch_reports_progress(js: JetStreamClient) -> None:
    await js.create_stream("FAST", allow_batched=True)
    await js.client.subscribe("_INBOX.fast.>", sid="fast")
    complete = FastBatch(js, "whole")
    await complete.send(1, START)
    assert await complete.next_response() == {"type": "ack", "seq": 0, "msgs": 2}
    for seq in (2, 3):
        await complete.send(seq, APPEND)
    body = await complete.next_response()
    assert (body["type"], body["seq"]) == ("ack", 2)
    await complete.send(4, COMMIT)
    assert await complete.next_response() == {"stream": "FAST", "seq": 4, "batch": "whole", "count": 4}

    gapped = FastBatch(js, "torn", flow=10)
    await gapped.send(1, START)
    assert (await gapped.next_response())["type"] == "ack"
    await gapped.send(3, APPEND)
    assert await gapped.next_response() == {"type": "gap", "last_seq": 2, "seq": 3}
    final_ack = await gapped.next_response()
    assert (final_ack["batch"], final_ack["count"]) == ("torn", 1)

    unknown = FastBatch(js, "unknown")
    await unknown.send(5, APPEND)
    assert (await unknown.next_response())["error"]["err_code"] == 10208
    await unknown.send("x", APPEND)
    assert (await unknown.next_response())["error"]["err_code"] == 10206
