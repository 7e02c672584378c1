"""Clients that enter everything that they send and see in a history."""

from __future__ import annotations

import itertools
import json
import re
from contextlib import suppress

import trio

from tests.faults.history.records import Connection, History, Operation, Read, Request, Stream
from tests.faults.history.streams import encode
from tests.kit.eventually import every
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.raw_client import Message, RawClient, parse_message, raw_client

TIMEOUT_S = 0.8
READ_TIMEOUT_S = 5.0
RECONNECT_S = 0.1
CONNECTION_ERRORS = (OSError, AssertionError, trio.TooSlowError)
"""The raw client reports a closed or silent connection with an assertion."""


def _find_number(message: Message, header: bytes) -> int:
    return int(re.search(rb"\r\n%b: (\d+)\r" % header, message.header)[1])


class Recorder:
    """The history of a run and its clock."""

    def __init__(self) -> None:
        self.history = History()
        self.connection_numbers = itertools.count(1)
        self._start = trio.current_time()

    def now(self) -> float:
        return trio.current_time() - self._start


class Client:
    """A client of one node. It keeps its connection through time-outs, and sends nothing while it has none."""

    def __init__(self, cluster: JetStreamCluster, node: str, recorder: Recorder) -> None:
        self._cluster, self._node, self._recorder = cluster, node, recorder
        self._link: tuple[Connection, RawClient] | None = None
        self._writing = trio.StrictFIFOLock()
        self._answers: dict[int, trio.Event] = {}

    async def run(self) -> None:
        """Stay connected and record the answers, until cancelled."""
        async for _ in every(RECONNECT_S):
            if server := self._cluster.servers.get(self._node):
                with suppress(*CONNECTION_ERRORS):
                    async with raw_client(server) as raw:
                        await self._receive(await raw.connect(headers=True, no_responders=True))

    async def _receive(self, raw: RawClient) -> None:
        connection = Connection(next(self._recorder.connection_numbers), self._node)
        await raw.subscribe(f"_INBOX.{connection.number}.*")
        raw.answers_pings = False  # Only the holder of the lock may write.
        self._link = connection, raw
        try:
            while item := await raw.next_item(within_s=float("inf")):
                if item.startswith((b"MSG ", b"HMSG ")):
                    self._record_answer(parse_message(item))
                elif item == b"PING\r\n":
                    async with self._writing:
                        await raw.send(b"PONG\r\n")
        finally:
            self._link = None

    def _record_answer(self, message: Message) -> None:
        request = self._recorder.history.requests[int(message.subject.rpartition(".")[2])]
        answer = message.json() if message.payload else {"error": {"description": "no responders"}}
        if "error" in answer:
            request.error = answer["error"]["description"]
        elif not request.has_succeeded:
            request.succeeded_at, request.seq = self._recorder.now(), answer.get("seq", 0)
        self._answers[request.number].set()

    async def send(self, stream: Stream, operation: Operation) -> Request | None:
        """Send a request without waiting for its answer. Return None if the client has no connection."""
        async with self._writing:
            if self._link is None:
                return None
            (connection, raw), requests = self._link, self._recorder.history.requests
            requests.append(request := Request(len(requests), connection, stream, operation, self._recorder.now()))
            self._answers[request.number] = trio.Event()
            subject, body = encode(request)
            reply = f"_INBOX.{connection.number}.{request.number}"
            await raw.send(f"PUB {subject} {reply} {len(body)}\r\n{body}\r\n".encode())
            return request

    async def call(self, stream: Stream, operation: Operation, *, timeout_s: float = TIMEOUT_S) -> bool:
        """Send a request, and return whether it succeeded within the time-out."""
        if (request := await self.send(stream, operation)) is None:
            return False
        with trio.move_on_after(timeout_s):
            await self._answers[request.number].wait()
        return request.has_succeeded

    async def read(self, stream: Stream) -> bool:
        """Read a whole stream with one direct get on a new connection. Return whether the read was complete."""
        began_at, numbers = self._recorder.now(), set()
        with suppress(*CONNECTION_ERRORS), trio.fail_after(READ_TIMEOUT_S):
            async with self._cluster.client(self._node) as js:
                await js.send(f"$JS.API.DIRECT.GET.{stream.name}", json.dumps({"seq": 1, "batch": 10**6}).encode())
                last_seq = 0
                while (message := await js.client.expect_message()).payload:
                    if _find_number(message, b"Nats-Last-Sequence") != last_seq:
                        return False  # A message was lost with its route, which a client notices like this.
                    last_seq = _find_number(message, b"Nats-Sequence")
                    numbers.add(int(message.payload))
            is_empty = message.header.startswith(b"NATS/1.0 404") and not numbers
            is_at_end = message.header.startswith(b"NATS/1.0 204") and _find_number(message, b"Nats-Num-Pending") == 0
            if is_empty or (is_at_end and _find_number(message, b"Nats-Last-Sequence") == last_seq):
                self._recorder.history.reads.append(Read(stream, began_at, self._recorder.now(), frozenset(numbers)))
                return True
        return False
