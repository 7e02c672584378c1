"""Replay a transcript over named connections, each opened on first use."""

from __future__ import annotations

from contextlib import AsyncExitStack

import trio

from tests.golden.transcript import CLOSE, Step, decode_bytes, match_item
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import Server

QUIET_S = 0.15


class TranscriptPlayer:
    """Plays transcript steps against one server. Placeholder bindings are shared by all connections."""

    def __init__(self, server: Server, stack: AsyncExitStack) -> None:
        self._server = server
        self._stack = stack
        self._clients: dict[str, RawClient] = {}
        self.bindings: dict[str, bytes] = {}

    async def client(self, name: str) -> RawClient:
        """Return the named connection, opening it if necessary."""
        if name not in self._clients:
            client = RawClient(await open_connection(self._server))
            self._stack.push_async_callback(client.aclose)
            self._clients[name] = client
        return self._clients[name]

    async def send(self, step: Step) -> None:
        """Send the step's bytes. Any placeholders must already be bound."""
        text = step.text
        for name, value in self.bindings.items():
            text = text.replace(f"<{name}>", value.decode())
        await (await self.client(step.connection)).send(decode_bytes(text))

    async def expect(self, step: Step) -> None:
        """Assert that the next item on the connection matches the step."""
        client = await self.client(step.connection)
        if step.text == CLOSE:
            await client.expect_closed()
            return
        item = await client.next_item()
        assert match_item(step.text, item, self.bindings), (
            f"on {step.connection}\nexpected {step.text}\n   got {item!r}, with {self.bindings}"
        )

    async def expect_silence(self) -> None:
        """Assert that no connection has unread items."""
        for name, client in self._clients.items():
            item = await next_item_or_none(client, within_s=0)
            assert item in (None, b""), f"on {name}: expected no more output, got {item!r}"

    async def drain(self) -> list[tuple[str, bytes]]:
        """Read until every connection is idle and return (connection, item) pairs. EOF is reported once, as b""."""
        items: list[tuple[str, bytes]] = []
        for name in list(self._clients):
            while (item := await next_item_or_none(self._clients[name], within_s=QUIET_S)) is not None:
                items.append((name, item))
                if not item:
                    del self._clients[name]
                    break
        return items


async def next_item_or_none(client: RawClient, *, within_s: float) -> bytes | None:
    """Return the next item, or None on timeout."""
    with trio.move_on_after(within_s):
        return await client.next_item()
    return None
