"""A proxy between two servers that records protocol lines and can rewrite them."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from enum import Enum
from typing import Any, TypeAlias

import trio

from tests.kit.eventually import eventually

CHUNK_BYTES = 1 << 16
WAIT_TIMEOUT_S = 15.0
_MESSAGES = (b"LMSG ", b"HMSG ", b"RMSG ")


class Side(Enum):
    """One end of a tapped connection."""

    DIALER = "the dialer"
    LISTENER = "the listener"

    @property
    def other(self) -> Side:
        """The opposite end."""
        return Side.LISTENER if self is Side.DIALER else Side.DIALER


Edit: TypeAlias = Callable[[Side, bytes], bytes | None]
"""Called with each line, without CRLF. Returns the line to forward, or None to drop it."""


def pass_through(side: Side, line: bytes) -> bytes | None:
    """Forward the line unchanged."""
    return line


def override_fields(verb: bytes, side: Side, /, *, if_field: str = "", **overrides: Any) -> Edit:
    """Return an edit that overrides JSON fields in one side's `verb` lines. A value of None removes the field.

    With `if_field`, only lines that have that field are changed.
    """

    def edit(sender: Side, line: bytes) -> bytes | None:
        if sender is not side or not line.startswith(verb + b" "):
            return line
        original = json.loads(line[len(verb) :])
        if if_field and if_field not in original:
            return line
        changed = {name: value for name, value in (original | overrides).items() if value is not None}
        return verb + b" " + json.dumps(changed).encode()

    return edit


def drop_lines(verb: bytes, side: Side, /, *, if_field: str = "") -> Edit:
    """Return an edit that drops one side's `verb` lines, or with `if_field` only those that have that field."""
    marker = f'"{if_field}":'.encode() if if_field else b""

    def edit(sender: Side, line: bytes) -> bytes | None:
        return None if sender is side and line.startswith(verb + b" ") and marker in line else line

    return edit


class TappedConnection:
    """One proxied connection. `sent` holds each side's lines before editing; `closed` is set when the connection ends."""

    def __init__(self, streams: dict[Side, trio.SocketStream]) -> None:
        self.sent: dict[Side, list[bytes]] = {side: [] for side in Side}
        self.raw: dict[Side, bytes] = dict.fromkeys(Side, b"")
        self.closed = False
        self._streams = streams
        self._send_locks = {side: trio.Lock() for side in Side}

    async def send_as(self, sender: Side, data: bytes) -> None:
        """Send data as if it came from `sender`."""
        async with self._send_locks[sender]:
            await self._streams[sender.other].send_all(data)

    async def send_eof_as(self, sender: Side) -> None:
        """Half-close the connection for `sender`.

        Data from the other side, such as a final error, is still forwarded.
        """
        await self._streams[sender.other].send_eof()

    async def pump(self, sender: Side, edit: Callable[[], Edit | None]) -> None:
        """Forward one side's data until EOF."""
        received = b""
        while data := await self._streams[sender].receive_some(CHUNK_BYTES):
            self.raw[sender] += data
            editor = edit()
            if editor is None:
                await self.send_as(sender, data)
                continue
            received += data
            forwarded = []
            while (end := _frame_end(received)) is not None:
                line, _, payload = received[:end].partition(b"\r\n")
                received = received[end:]
                self.sent[sender].append(line)
                changed = editor(sender, line)
                if changed is not None:
                    forwarded.append(changed + b"\r\n" + payload)
            await self.send_as(sender, b"".join(forwarded))


def _frame_end(received: bytes) -> int | None:
    """Return the end offset of the first line and its payload, or None if it is incomplete."""
    line_end = received.find(b"\r\n")
    if line_end < 0:
        return None
    end = line_end + 2
    if received.startswith(_MESSAGES):
        end += int(received[:line_end].rpartition(b" ")[2]) + 2
    return end if end <= len(received) else None


class Wiretap:
    """Forwards connections from `port` to another local port and records them in `connections`.

    For binary traffic, set `edit` to None: bytes are then forwarded unparsed and recorded only in `raw`.
    """

    def __init__(self, target: int, edit: Edit | None) -> None:
        self.port = 0
        self.edit = edit
        self.connections: list[TappedConnection] = []
        self._target = target

    def lines(self, sender: Side, prefix: bytes = b"") -> list[bytes]:
        """Return the lines from `sender` that start with `prefix`, across all connections."""
        return [line for connection in self.connections for line in connection.sent[sender] if line.startswith(prefix)]

    def json_bodies(self, sender: Side, verb: bytes) -> list[dict[str, Any]]:
        """Return the decoded JSON of every `verb` line from `sender`."""
        return [json.loads(line[len(verb) :]) for line in self.lines(sender, verb + b" ")]

    async def wait_for_line(self, sender: Side, prefix: bytes) -> bytes:
        """Wait for a line from `sender` that starts with `prefix`, and return the first one."""

        def find() -> list[bytes]:
            return self.lines(sender, prefix)

        return (await eventually(find, within_s=WAIT_TIMEOUT_S, what=f"{prefix!r} from {sender.value}"))[0]

    async def wait_closed(self, number: int = 0) -> TappedConnection:
        """Wait until the connection with this index has closed, and return it."""

        def find() -> TappedConnection | None:
            return (
                self.connections[number] if len(self.connections) > number and self.connections[number].closed else None
            )

        connection = await eventually(find, within_s=WAIT_TIMEOUT_S, what=f"connection {number} to close")
        assert connection is not None
        return connection

    async def serve(self, dialer: trio.SocketStream) -> None:
        """Proxy one connection until it closes."""
        async with dialer:
            try:
                listener = await trio.open_tcp_stream("127.0.0.1", self._target)
            except OSError:
                return  # the target is not listening
            async with listener:
                connection = TappedConnection({Side.DIALER: dialer, Side.LISTENER: listener})
                self.connections.append(connection)
                async with trio.open_nursery() as nursery:

                    async def pump(sender: Side) -> None:
                        try:
                            await connection.pump(sender, lambda: self.edit)
                            await connection.send_eof_as(sender)
                        except (trio.BrokenResourceError, trio.ClosedResourceError):
                            nursery.cancel_scope.cancel()

                    nursery.start_soon(pump, Side.DIALER)
                    nursery.start_soon(pump, Side.LISTENER)
                connection.closed = True


@asynccontextmanager
async def wiretap(target: int, *, edit: Edit | None = pass_through) -> AsyncIterator[Wiretap]:
    """Run a wiretap for `target` on a free port."""
    wire = Wiretap(target, edit)
    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        wire.port = listeners[0].socket.getsockname()[1]
        nursery.start_soon(trio.serve_listeners, wire.serve, listeners)
        yield wire
        nursery.cancel_scope.cancel()
