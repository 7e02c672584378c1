"""A socket for short exchanges in which each side waits for the other, at a fraction of a trio socket's cost."""

from __future__ import annotations

import socket

import trio


class HandshakeSocket:
    """A `ByteStream` whose `recv` waits before it reads, and whose `send` is a checkpoint only if it has to wait."""

    __slots__ = ("_socket",)

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection

    async def recv(self, bufsize: int, /) -> bytes:
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            try:
                return self._socket.recv(bufsize, socket.MSG_DONTWAIT)
            except BlockingIOError:
                continue

    async def send(self, data: bytes, /) -> int:
        while not (sent := self.send_nowait(data)) and data:
            await trio.lowlevel.wait_writable(self._socket)
        return sent

    def send_nowait(self, data: bytes) -> int:
        """Send what fits into the socket's buffer and return its length."""
        try:
            return self._socket.send(data, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return 0
