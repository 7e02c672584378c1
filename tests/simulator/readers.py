"""Further ways to read a whole stream. The history checker judges each complete read like a direct get."""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.faults.history.clients import CONNECTION_ERRORS, READ_TIMEOUT_S, Recorder
from tests.faults.history.records import Read, Stream
from tests.kit.jetstream import JetStreamClient
from tests.simulator.cluster import Cluster
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import Node
from tests.simulator.streams import Published, Setting

SECOND = 10**9
_CONSUMER = {"ack_policy": "none", "inactive_threshold": SECOND}
_PULL = {"batch": 10**6, "expires": int(READ_TIMEOUT_S * SECOND)}

ReadNumbers = Callable[[JetStreamClient, Stream], Awaitable[set[int] | None]]
"""Returns the numbers of all messages, or None unless the read was complete."""


class Readers:
    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self._cluster = cluster
        self._recorder = recorder

    @action
    async def replay(self, stream: Published, via: Node) -> bool:
        """Read the stream with a new consumer."""
        return await self._read("replay", stream, via, _consume)

    @action
    async def get_each(self, stream: Published, via: Node) -> None:
        """Read the stream with one message get after the other."""
        if Setting.LOCAL_READS in self._cluster.settings:
            raise LeftOutError("a local read may return anything old during a fault")
        await self._read("gets", stream, via, _get_each)

    async def _read(self, kind: str, stream: Stream, via: Node, read_numbers: ReadNumbers) -> bool:
        began_at = self._recorder.now()
        numbers = None
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(READ_TIMEOUT_S):
            async with self._cluster.client(via.name) as js:
                numbers = await read_numbers(js, stream)
        outcome = "failed" if numbers is None else f"{len(numbers)} message(s)"
        self._cluster.log.write("client", f"{kind} of {stream.name} through {via.name}: {outcome}")
        if numbers is None:
            return False
        self._recorder.history.reads.append(Read(stream, began_at, self._recorder.now(), frozenset(numbers)))
        return True


async def _call(js: JetStreamClient, call: str, body: object) -> dict:
    response = await js.request(f"$JS.API.{call}", json.dumps(body).encode())
    return response.json() if response.payload else {"error": {}}


async def _consume(js: JetStreamClient, stream: Stream) -> set[int] | None:
    created = await _call(js, f"CONSUMER.CREATE.{stream.name}", {"stream_name": stream.name, "config": _CONSUMER})
    if "error" in created:
        return None
    numbers = set[int]()
    pending = created["num_pending"]
    deliveries = 0
    await js.send(f"$JS.API.CONSUMER.MSG.NEXT.{stream.name}.{created['name']}", json.dumps(_PULL).encode())
    while pending:
        message = await js.client.expect_message()
        if not message.payload:
            return None
        deliveries += 1
        *_, consumer_seq, _time, pending_text = message.reply.split(".")
        if int(consumer_seq) != deliveries:
            return None  # A delivery was lost on its way, which a client notices like this.
        numbers.add(int(message.payload))
        pending = int(pending_text)
    return numbers


async def _get_each(js: JetStreamClient, stream: Stream) -> set[int] | None:
    numbers = set[int]()
    seq = 1
    while True:
        response = await _call(js, f"STREAM.MSG.GET.{stream.name}", {"seq": seq, "next_by_subj": ">"})
        if "error" in response:
            is_at_end = response["error"].get("err_code") == ErrorCode.MESSAGE_NOT_FOUND
            return numbers if is_at_end else None
        numbers.add(int(b64decode(response["message"]["data"])))
        seq = response["message"]["seq"] + 1
