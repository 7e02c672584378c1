"""A client connection on asyncio that needs no task: it writes at once, and reads in the event loop's callback."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import cast

import anyio
from anyio.abc import ByteStream

from natsfleet.shared.client.connection import LINE_BYTES_MAX
from natsfleet.shared.wire.client_protocol import ControlLine, Delivered, ServerParser


class UnbufferedStream(ByteStream):
    """Runs a handshake on a non-blocking socket. It reads nothing ahead, so the socket can be taken over afterwards."""

    def __init__(self, link: socket.socket) -> None:
        self.socket = link

    async def receive(self, max_bytes: int = 65536) -> bytes:
        data = await asyncio.get_running_loop().sock_recv(self.socket, max_bytes)
        if not data:
            raise anyio.EndOfStream
        return data

    async def send(self, item: bytes) -> None:
        await asyncio.get_running_loop().sock_sendall(self.socket, item)

    async def send_eof(self) -> None:
        self.socket.shutdown(socket.SHUT_WR)

    async def aclose(self) -> None:
        self.socket.close()


class DirectConnection(asyncio.Protocol):
    """Has the callbacks of `Connection`. `received` is what the handshake has read beyond its end."""

    def __init__(
        self,
        link: socket.socket,
        received: bytes,
        *,
        on_item: Callable[[Delivered | ControlLine], None],
        on_lost: Callable[[str], None],
    ) -> None:
        self._link = link
        self._received = received
        self._on_item = on_item
        self._on_lost = on_lost
        self._parser = ServerParser(line_bytes_max=LINE_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        self._early_output: list[bytes] = []
        self._is_closed = False

    async def run(self) -> None:
        """Hand the socket to the event loop."""
        try:
            await asyncio.get_running_loop().connect_accepted_socket(lambda: self, self._link)
        except OSError as error:
            self._link.close()
            self._lose(f"the connection was lost ({error})")

    @property
    def backlog_bytes(self) -> int:
        return 0 if self._transport is None else self._transport.get_write_buffer_size()

    def write(self, data: bytes) -> None:
        if self._transport is None:
            self._early_output.append(data)
        elif not self._transport.is_closing():
            self._transport.write(data)

    def close(self) -> None:
        self._is_closed = True
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self._is_closed:
            self._transport.abort()
            return
        self._transport.writelines(self._early_output)
        self._early_output = []
        self.data_received(self._received)

    def data_received(self, data: bytes) -> None:
        try:
            self._parser.feed_all(data, self._on_item)
        except ValueError as error:
            self._lose(f"the connection was lost ({error})")

    def connection_lost(self, exc: Exception | None) -> None:
        self._lose("" if exc is None else f"the connection was lost ({exc})")

    def _lose(self, cause: str) -> None:
        if not self._is_closed:
            self.close()
            self._on_lost(cause)
