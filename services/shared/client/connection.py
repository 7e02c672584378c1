"""Reads and writes one client connection after its login."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import anyio
from anyio.abc import ByteStream

from natsfleet.shared.wire.client_protocol import ControlLine, Delivered, ServerParser

LINE_BYTES_MAX: Final = 1 << 20
STREAM_ERRORS: Final = (OSError, ValueError, anyio.BrokenResourceError, anyio.BusyResourceError)
"""What a broken socket, TLS or a protocol error raises. A stream is busy if TLS must answer while a write is blocked."""
_READ_BYTES: Final = 256 << 10


def find_cause(error: Exception) -> BaseException:
    """Return the system's error if anyio has wrapped it."""
    return error.__cause__ if isinstance(error.__cause__, OSError) else error


class Output(Protocol):
    """The sending side of a connection. `backlog_bytes` is what waits to be sent."""

    @property
    def backlog_bytes(self) -> int: ...

    def write(self, data: bytes) -> None: ...

    def close(self) -> None: ...


class Connection:
    """Calls `on_item` with each operation of the server.

    Unless `close` comes first, it calls `on_lost` at the end, with an empty cause if the server has closed the connection.
    """

    def __init__(
        self, stream: ByteStream, *, on_item: Callable[[Delivered | ControlLine], None], on_lost: Callable[[str], None]
    ) -> None:
        self._stream = stream
        self._on_item = on_item
        self._on_lost = on_lost
        self._outbox: list[bytes] = []
        self.backlog_bytes = 0
        self._has_more = anyio.Event()
        self._scope = anyio.CancelScope()
        self._is_closed = False

    def write(self, data: bytes) -> None:
        """Queue data. A caller that sends much must wait for the server's responses in between."""
        self._outbox.append(data)
        self.backlog_bytes += len(data)
        self._has_more.set()

    def close(self) -> None:
        """End `run`, and drop what is still queued."""
        self._is_closed = True
        self._scope.cancel()

    async def run(self) -> None:
        """Serve the connection until it is lost or closed."""
        try:
            with self._scope:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._send_queued)
                    await self._receive()
        finally:
            await anyio.aclose_forcefully(self._stream)

    async def _receive(self) -> None:
        parser = ServerParser(line_bytes_max=LINE_BYTES_MAX)
        try:
            while True:
                for item in parser.feed(await self._stream.receive(_READ_BYTES)):
                    if self._is_closed:
                        return
                    self._on_item(item)
        except anyio.EndOfStream:
            self._lose("")
        except STREAM_ERRORS as error:
            self._lose(f"the connection was lost ({str(find_cause(error)) or type(error).__name__})")

    def _lose(self, cause: str) -> None:
        if not self._is_closed:
            self.close()
            self._on_lost(cause)

    async def _send_queued(self) -> None:
        while True:
            await self._has_more.wait()
            self._has_more = anyio.Event()
            data = b"".join(self._outbox)
            self._outbox.clear()
            self.backlog_bytes = 0
            try:
                await self._stream.send(data)
            except anyio.BusyResourceError:
                self._lose("the connection was lost (the server renewed its TLS keys during a write)")
            except (*STREAM_ERRORS, anyio.EndOfStream):
                return  # Reading fails too, after it has passed on what the server said last.
