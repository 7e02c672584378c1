"""A minimal NATS client, and a TCP proxy whose connections can be cut."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from tests.kit.eventually import eventually

TIMEOUT_S = 30.0


class Message(NamedTuple):
    subject: str
    reply: str
    payload: str


class Connection:
    """A client that passes each message to the handler of its subscription."""

    def __init__(self) -> None:
        self.server_id = ""
        self._handlers: dict[str, Callable[[Message], None]] = {}
        self._pongs: asyncio.Queue[bool] = asyncio.Queue()
        self._writer: asyncio.StreamWriter | None = None
        self._error = ""

    async def open(self, port: int, login: dict[str, str]) -> None:
        async def connect():
            with suppress(ConnectionRefusedError):
                return await asyncio.open_connection("127.0.0.1", port)

        reader, self._writer = await eventually(connect, within_s=TIMEOUT_S)
        self.server_id = json.loads((await asyncio.wait_for(reader.readline(), TIMEOUT_S))[5:])["server_id"]
        self._reading = asyncio.create_task(self._read(reader))
        self._send(f"CONNECT {json.dumps({'verbose': False, **login})}")
        await self.flush()

    def close(self) -> None:
        if self._writer is not None:
            self._writer.close()

    def subscribe(self, sid: str, subject: str, handler: Callable[[Message], None], queue: str = "") -> None:
        self._handlers[sid] = handler
        self._send(f"SUB {subject} {queue} {sid}")

    def unsubscribe(self, sid: str) -> None:
        self._send(f"UNSUB {sid}")

    def publish(self, subject: str, payload: str, reply: str = "") -> None:
        self._send(f"PUB {subject} {reply} {len(payload)}\r\n{payload}")

    async def flush(self) -> None:
        self._send("PING")
        async with asyncio.timeout(TIMEOUT_S):
            assert await self._pongs.get(), f"the server closed a client: {self._error}"

    async def monitor(self, endpoint: str) -> dict:
        """Return a monitoring page of this connection's server, or nothing if the server does not serve it yet."""
        answers: asyncio.Queue[Message] = asyncio.Queue()
        inbox = f"_INBOX.{self.server_id}.{endpoint}"
        self.subscribe(endpoint, inbox, answers.put_nowait)
        self.publish(f"$SYS.REQ.SERVER.{self.server_id}.{endpoint}", "", inbox)
        with suppress(TimeoutError):
            return json.loads((await asyncio.wait_for(answers.get(), 1)).payload)["data"]
        return {}

    def _send(self, text: str) -> None:
        self._writer.write(f"{text}\r\n".encode())

    async def _read(self, reader: asyncio.StreamReader) -> None:
        with suppress(OSError, EOFError):
            while line := await reader.readline():
                match line.decode().split():
                    case ["MSG", subject, sid, *reply, size]:
                        payload = (await reader.readexactly(int(size) + 2))[:-2].decode()
                        self._handlers[sid](Message(subject, "".join(reply), payload))
                    case ["PING"]:
                        self._send("PONG")
                    case ["PONG"]:
                        self._pongs.put_nowait(True)
                    case ["-ERR", *_]:
                        self._error = line.decode()
        self._pongs.put_nowait(False)


class Proxy:
    """Forwards one loopback port to another between `open` and `cut`."""

    def __init__(self, port: int, target: int) -> None:
        self._port = port
        self._target = target
        self._writers: list[asyncio.StreamWriter] = []

    async def open(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self._port)

    def cut(self) -> None:
        self._server.close()
        while self._writers:
            self._writers.pop().transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self._target)
            self._writers += [writer, target_writer]
            await asyncio.gather(_copy(reader, target_writer), _copy(target_reader, writer))
        writer.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while (data := await reader.read(1 << 16)) and not writer.is_closing():
            writer.write(data)
    writer.close()
