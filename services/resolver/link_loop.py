"""The resolver's link to the router: a connection to the system account of the whole cluster.

Promise: messages are handed over in order; a link that ended is replaced, and the subscriptions with it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from services.resolver.deliveries import Deliveries, Delivery
from services.shared.runtime.link_dialer import LinkDialer
from services.shared.runtime.link_dialer_loop import dial_router

AGAIN_S: Final = 0.05
_READ_BYTES: Final = 1 << 16


class Link:
    """`subjects` are subscribed to, each with its queue group or without one. `on_connect` is called for each new link."""

    def __init__(
        self, dialer: LinkDialer, subjects: Sequence[tuple[str, str]], *, on_connect: Callable[[], None]
    ) -> None:
        self._dialer = dialer
        self._on_connect = on_connect
        self._subscriptions = b"".join(
            f"SUB {subject} {queue} {sid}\r\n".encode() for sid, (subject, queue) in enumerate(subjects, start=1)
        )
        self._waiting = bytearray()
        self._has_more = trio.Event()
        self.is_up = trio.Event()
        """The router has heard what is subscribed to."""

    def publish(self, subject: str, body: bytes, *, reply: str = "") -> None:
        """Sends a message. What is said while there is no router is said to the next one."""
        self._waiting += f"PUB {subject} {reply} {len(body)}\r\n".encode() + body + b"\r\n"
        self._has_more.set()

    async def run(self, take: Callable[[Sequence[Delivery]], Awaitable[None]]) -> None:
        """Hands over what comes, several messages at a time, for ever."""
        while True:
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(await dial_router(self._dialer)))
            self._on_connect()
            async with stream:
                try:
                    await stream.send_all(self._subscriptions + b"PING\r\n")
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._write, stream)
                        await self._read(stream, take)
                        nursery.cancel_scope.cancel()
                except* trio.BrokenResourceError:
                    pass  # the router is gone
            await trio.sleep(AGAIN_S)

    async def _read(self, stream: trio.SocketStream, take: Callable[[Sequence[Delivery]], Awaitable[None]]) -> None:
        deliveries = Deliveries()
        while data := await stream.receive_some(_READ_BYTES):
            try:
                found = deliveries.feed(data)
            except ValueError:
                return  # no router says that; another link may do better
            if deliveries.pongs:
                self.is_up.set()
            if found:
                await take(found)

    async def _write(self, stream: trio.SocketStream) -> None:
        while True:
            if not self._waiting:
                self._has_more = trio.Event()
                await self._has_more.wait()
            sending = bytes(self._waiting)
            self._waiting.clear()
            await stream.send_all(sending)
