"""The resolver's role link to the router, a connection in the cluster's system account.

Messages are delivered in order. The link reconnects and resubscribes automatically.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from natsfleet.resolver.parser import MessageParser
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.role_link.trio_dialer import dial_router
from natsfleet.shared.wire.client_protocol import Message, encode_publish
from natsfleet.shared.wire.lines import encode_operation, is_argument

RECONNECT_DELAY_S: Final = 0.05
_READ_BYTES: Final = 1 << 16


class RouterLink:
    """A reconnecting link. `subjects` lists (subject, queue group) pairs. `on_connect` is called on every connect."""

    def __init__(
        self, dialer: LinkDialer, subjects: Sequence[tuple[str, str]], *, on_connect: Callable[[], None]
    ) -> None:
        self._dialer = dialer
        self._on_connect = on_connect
        self._subscriptions = b"".join(
            encode_operation("SUB", subject, queue, sid) for sid, (subject, queue) in enumerate(subjects, start=1)
        )
        self._outbox = bytearray()
        self._has_more = trio.Event()
        self.is_up = trio.Event()
        """Set once the router has processed the subscriptions."""
        self.is_connected = False

    def publish(self, subject: str, body: bytes, *, reply: str = "", headers: bytes = b"") -> None:
        """Publish a message, buffering it while disconnected. A reply subject that would break the line gets nothing."""
        if not is_argument(subject):
            return
        self._outbox += encode_publish(subject, body, reply=reply, headers=headers)
        self._has_more.set()

    async def run(self, on_messages: Callable[[Sequence[Message]], Awaitable[None]]) -> None:
        """Pass batches of received messages to `on_messages` until cancelled."""
        while True:
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(await dial_router(self._dialer)))
            self.is_connected = True
            self._on_connect()
            async with stream:
                try:
                    await stream.send_all(self._subscriptions + b"PING\r\n")
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._write, stream)
                        await self._read(stream, on_messages)
                        nursery.cancel_scope.cancel()
                except* trio.BrokenResourceError:
                    pass  # the router disconnected
            self.is_connected = False
            await trio.sleep(RECONNECT_DELAY_S)

    async def _read(
        self, stream: trio.SocketStream, on_messages: Callable[[Sequence[Message]], Awaitable[None]]
    ) -> None:
        parser = MessageParser()
        while data := await stream.receive_some(_READ_BYTES):
            try:
                messages = parser.feed(data)
            except ValueError:
                return  # protocol error: reconnect
            if parser.pongs:
                self.is_up.set()
            if messages:
                await on_messages(messages)

    async def _write(self, stream: trio.SocketStream) -> None:
        while True:
            if not self._outbox:
                self._has_more = trio.Event()
                await self._has_more.wait()
            sending = bytes(self._outbox)
            self._outbox.clear()
            await stream.send_all(sending)
