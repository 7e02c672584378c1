"""A system account client that sends `$SYS` requests and receives server events."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio

from tests.kit.eventually import eventually
from tests.kit.raw_client import EXPECT_TIMEOUT_S, Message, RawClient, raw_client
from tests.kit.servers import Server

SILENCE_S = 0.4
"""How long to wait when asserting that no message arrives."""
RETRY_TIMEOUT_S = 2.0
"""How long to wait for a response before retrying."""


class SystemClient:
    """A system account connection. `server_id` identifies the server it is connected to."""

    def __init__(self, client: RawClient) -> None:
        self.client = client
        self.server_id: str = client.info["server_id"]
        self._inbox = f"_INBOX.sys{client.info['client_id']}"
        self._request_count = 0

    async def open(self) -> SystemClient:
        """Subscribe to the reply inbox. Call this once, before sending requests."""
        await self.client.subscribe(f"{self._inbox}.>", sid="99")
        return self

    async def subscribe(self, *subjects: str) -> None:
        for index, subject in enumerate(subjects):
            await self.client.subscribe(subject, sid=f"{100 + index}")

    async def next_message(self, suffix: str = "", *, within_s: float = EXPECT_TIMEOUT_S) -> Message:
        """Return the next message whose subject ends with `suffix`, skipping others."""
        seen: list[str] = []
        with trio.move_on_after(within_s):
            while True:
                message = await self.client.expect_message(within_s=within_s)
                if message.subject.endswith(suffix):
                    return message
                seen.append(message.subject)
        raise AssertionError(f"waited {within_s} s for a message on ...{suffix}, received {seen}")

    async def expect_no_message(self, suffix: str, *, within_s: float = SILENCE_S) -> None:
        """Assert that no message whose subject ends with `suffix` arrives within the timeout."""
        with trio.move_on_after(within_s):
            while True:
                try:
                    message = await self.client.expect_message(within_s=within_s)
                except AssertionError:
                    return
                assert not message.subject.endswith(suffix), (
                    f"unexpected message on {message.subject}: {message.payload!r}"
                )

    async def send(self, subject: str, body: bytes = b"", *, headers: bytes = b"") -> str:
        """Send a request and return its reply subject."""
        self._request_count += 1
        reply = f"{self._inbox}.{self._request_count}"
        line = f"PUB {subject} {reply} {len(body)}\r\n".encode()
        if headers:
            line = f"HPUB {subject} {reply} {len(headers)} {len(headers) + len(body)}\r\n".encode() + headers
        await self.client.send(line + body + b"\r\n")
        return reply

    async def request(self, subject: str, body: bytes = b"") -> Any:
        """Return the response as JSON, or its status line if it has no body.

        The subject token `ID` is replaced by the server ID.

        Messages that arrive before the response are discarded, so use another client to observe events that the request
        causes.
        """
        message = await self.next_message(await self.send(subject.replace(".ID.", f".{self.server_id}."), body))
        return message.json() if message.payload else message.header.split(b"\r\n")[0].decode()

    async def request_with_retry(self, subject: str, body: bytes = b"", *, within_s: float = EXPECT_TIMEOUT_S) -> Any:
        """Retry a request until it gets a response, for example while a responder is starting or a leader is being
        elected.
        """

        async def attempt() -> Any:
            reply = await self.send(subject.replace(".ID.", f".{self.server_id}."), body)
            try:
                message = await self.next_message(reply, within_s=RETRY_TIMEOUT_S)
            except AssertionError:
                return None
            return message.json() if message.payload else None

        return await eventually(attempt, within_s=within_s, what=f"a response to {subject}")

    async def expect_no_reply(self, subject: str, body: bytes = b"") -> None:
        """Assert that a request gets no response."""
        await self.expect_no_message(await self.send(subject.replace(".ID.", f".{self.server_id}."), body))


@asynccontextmanager
async def system_client(server: Server, *, user: str = "sys", password: str = "sys") -> AsyncIterator[SystemClient]:
    """Connect a client to the system account."""
    async with raw_client(server) as raw:
        client = await raw.connect(user=user, **{"pass": password}, headers=True, no_responders=True, name="watcher")
        yield await SystemClient(client).open()


@asynccontextmanager
async def quiesced_system_client(server: Server) -> AsyncIterator[SystemClient]:
    """Connect a system client that will not see events from earlier connections.

    Servers are shared between tests and disconnect events are delayed. This waits until all other connections have
    closed, then for the disconnect event of a marker connection.
    """
    async with system_client(server) as system:

        async def is_alone() -> bool:
            return bool((await system.request("$SYS.REQ.SERVER.ID.CONNZ"))["data"]["num_connections"] == 1)

        await eventually(is_alone, what="all other connections to close")
        await system.client.subscribe("$SYS.ACCOUNT.$G.DISCONNECT", sid="98")
        async with raw_client(server) as last:
            cid = last.info["client_id"]
        while (await system.next_message("DISCONNECT")).json()["client"]["id"] != cid:
            pass
        await system.client.send(b"UNSUB 98\r\n")
        yield system
