"""One connection that carries the requests of many tasks."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from tests.kit.jetstream import JetStreamClient
from tests.kit.raw_client import Message, parse_message, raw_client
from tests.kit.servers import Server

NO_RESPONSE = -1
NO_RESPONDERS = -2


class Requester:
    """Matches responses to requests by their reply subject."""

    def __init__(self, js: JetStreamClient) -> None:
        self._js = js
        self._sending = trio.Lock()
        self._waiting: dict[str, trio.MemorySendChannel[Message]] = {}

    async def read(self) -> None:
        client = self._js.client
        client.answers_pings = False  # only one task may send at a time
        while True:
            item = await client.next_item(within_s=math.inf)
            async with self._sending:  # a request is registered only once it is sent
                if item == b"PING\r\n":
                    await client.send(b"PONG\r\n")
                elif (waiter := self._waiting.pop((message := parse_message(item)).subject, None)) is not None:
                    waiter.send_nowait(message)

    async def request(self, subject: str, body: bytes = b"", *, within_s: float = 6) -> dict[str, Any]:
        """Return the response. Silence and a status become errors with the codes `NO_RESPONSE` and `NO_RESPONDERS`."""
        waiter, responses = trio.open_memory_channel[Message](1)
        async with self._sending:
            with trio.CancelScope(shield=True):
                self._waiting[await self._js.send(subject, body)] = waiter
        with trio.move_on_after(within_s):
            message = await responses.receive()
            return message.json() if message.payload else {"error": {"err_code": NO_RESPONDERS}}
        return {"error": {"err_code": NO_RESPONSE}}

    async def api(self, call: str, *, within_s: float = 6, **params: Any) -> dict[str, Any]:
        return await self.request(f"$JS.API.{call}", json.dumps(params).encode() if params else b"", within_s=within_s)


def error_code(response: dict[str, Any]) -> int:
    """Return the error code of a response, or 0."""
    return response.get("error", {}).get("err_code", 0)


@asynccontextmanager
async def requester(server: Server, user: str) -> AsyncIterator[Requester]:
    """Connect as a user whose password is its name."""
    async with raw_client(server) as client, trio.open_nursery() as nursery:
        await client.connect(headers=True, no_responders=True, user=user, **{"pass": user})
        connection = Requester(await JetStreamClient(client).open())
        nursery.start_soon(connection.read)
        yield connection
        nursery.cancel_scope.cancel()
