"""A client that many tasks can use at once."""

from __future__ import annotations

import itertools
import json
import math
import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final

import trio

from tests.kit.eventually import pace
from tests.kit.many_sites.frames import Frame, FrameReader

ATTEMPT_S: Final = 10.0
TIMEOUT_S: Final = 120.0


class Requester:
    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._sending = trio.Lock()
        self._prefix = f"_INBOX.{secrets.token_hex(8)}"
        self._numbers = itertools.count()
        self._inboxes: dict[str, trio.MemorySendChannel[Frame]] = {}

    async def log_in(self, user: str) -> None:
        login = {"user": user, "pass": user} if user else {}
        options = json.dumps({"verbose": False, "headers": True, "no_responders": True, **login})
        await self._send(f"CONNECT {options}\r\nSUB {self._prefix}.* replies\r\n".encode())

    async def read(self) -> None:
        """Hand the responses out until cancelled."""
        reader = FrameReader(is_client=True)
        async for data in self._stream:
            for item in reader.feed(data):
                if isinstance(item, Frame):
                    # A stream's message has its own subject, so the ID of a subscription is its deliver subject.
                    if inbox := self._inboxes.get(item.sid) or self._inboxes.get(item.subject):
                        inbox.send_nowait(item)
                elif item == b"PING":
                    await self._send(b"PONG\r\n")
        raise ConnectionError("the server has closed the connection")

    async def _send(self, data: bytes) -> None:
        async with self._sending:
            with trio.CancelScope(shield=True):
                await self._stream.send_all(data)

    @contextmanager
    def _open_inbox(self, prefix: str) -> Iterator[tuple[str, trio.MemoryReceiveChannel[Frame]]]:
        subject = f"{prefix}.{next(self._numbers)}"
        self._inboxes[subject], frames = trio.open_memory_channel[Frame](math.inf)
        try:
            yield subject, frames
        finally:
            del self._inboxes[subject]

    async def try_request(self, subject: str, body: bytes = b"", *, message_id: str = "") -> dict[str, Any]:
        """Return the JSON of the response, or nothing if there is none."""
        headers = f"NATS/1.0\r\nNats-Msg-Id: {message_id}\r\n\r\n".encode() if message_id else b""
        with self._open_inbox(self._prefix) as (reply, frames), trio.move_on_after(ATTEMPT_S):
            sizes = f"{len(headers)} {len(headers) + len(body)}" if headers else f"{len(body)}"
            line = f"{'HPUB' if headers else 'PUB'} {subject} {reply} {sizes}\r\n"
            await self._send(line.encode() + headers + body + b"\r\n")
            return dict(json.loads((await frames.receive()).payload or b"{}"))
        return {}

    async def request(self, subject: str, body: bytes = b"", *, message_id: str = "") -> dict[str, Any]:
        """Repeat an idempotent request until it succeeds."""
        response: dict[str, Any] = {}
        with trio.move_on_after(TIMEOUT_S):
            while not (response := await self.try_request(subject, body, message_id=message_id)) or "error" in response:
                await pace(0.2, why="the pause between attempts")
            return response
        raise TimeoutError(f"{subject} has not succeeded within {TIMEOUT_S:.0f} s: {response or 'no response'}")

    async def read_stream(self, name: str) -> list[Frame]:
        """Return all messages of a stream, whose reply subjects have their sequences and times."""
        with self._open_inbox(f"{self._prefix}.push") as (deliver, frames):
            config = {"name": "reader", "ack_policy": "none", "mem_storage": True, "num_replicas": 1}
            body = json.dumps({"stream_name": name, "config": config | {"deliver_subject": deliver}}).encode()
            await self.request(f"$JS.API.CONSUMER.CREATE.{name}.reader", body)
            count = (await self.request(f"$JS.API.STREAM.INFO.{name}"))["state"]["messages"]
            await self._send(f"SUB {deliver} {deliver}\r\n".encode())
            with trio.fail_after(TIMEOUT_S):
                return [await frames.receive() for _ in range(count)]


@asynccontextmanager
async def requester(port: int, user: str = "") -> AsyncIterator[Requester]:
    """Connect to a local port. A `user` logs in with its name as the password."""
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream, trio.open_nursery() as nursery:
        client = Requester(stream)
        await client.log_in(user)
        nursery.start_soon(client.read)
        yield client
        nursery.cancel_scope.cancel()
