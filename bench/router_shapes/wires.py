"""Many raw connections in one thread, which count what they receive without parsing it."""

from __future__ import annotations

import contextlib
import json
import re
import select
import socket
import struct
import time
from collections.abc import Callable, Iterable

from bench.comparison.topologies import HOST

PING = b"PING\r\n"
_CHUNK_BYTES = 1 << 18
_POLL_S = 0.01
_ADDED, _REMOVED = re.compile(rb"S\+ (?:\w+ )?s\."), re.compile(rb"S- (?:\w+ )?s\.")
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


def encode_line(verb: str, fields: dict[str, object]) -> bytes:
    """Return a CONNECT or an INFO."""
    return f"{verb} {json.dumps(fields)}\r\n".encode()


def encode_login(user: str, **options: object) -> bytes:
    """Return the CONNECT of a user whose password is its name."""
    return encode_line("CONNECT", {"verbose": False, "headers": True, "user": user, "pass": user, **options})


class Wire:
    """One connection. `interest` is the number of subjects below `s` that the server currently asks for on it."""

    def __init__(self, connection: socket.socket) -> None:
        self.socket = connection
        self.unsent = memoryview(b"")
        self.open_pings = self.interest = self.messages = self.denials = 0
        self._partial_line = b""

    def receive(self) -> bytes:
        """Count what has arrived, and return the response to it. Raise ConnectionError if the server objects."""
        if not (data := self.socket.recv(_CHUNK_BYTES)):
            raise ConnectionError("the server closed a connection")
        lines, _, self._partial_line = (self._partial_line + data).rpartition(b"\n")
        self.open_pings -= lines.count(b"PONG\r")
        self.interest += len(_ADDED.findall(lines)) - len(_REMOVED.findall(lines))
        self.messages += lines.count(b"\nhello\r") + lines.startswith(b"hello\r")
        self.denials += (denials := lines.count(b"-ERR 'Permissions Violation for Publish"))
        if lines.count(b"-ERR") > denials:
            raise ConnectionError(f"the server sent {lines[lines.rindex(b'-ERR') :].splitlines()[0].decode()}")
        return b"PONG\r\n" * lines.count(b"PING\r")


class Wires:
    """The open connections. They send and receive only during a wait, which raises TimeoutError after `timeout_s`."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._epoll = select.epoll()
        self._open: dict[int, Wire] = {}

    def dial(self, port: int) -> Wire:
        """Connect to a port."""
        return self.add(socket.create_connection((HOST, port), timeout=self._timeout_s))

    def add(self, connection: socket.socket) -> Wire:
        """Take over a connection."""
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Connections in TIME_WAIT would use up the ephemeral ports when a shape is filled again.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self._epoll.register(connection, select.EPOLLIN)
        wire = self._open[connection.fileno()] = Wire(connection)
        return wire

    def send(self, wire: Wire, frames: bytes) -> None:
        """Queue frames and a PING, whose PONG `flush` waits for."""
        wire.open_pings += 1
        self._queue(wire, frames + PING)

    def flush(self, wires: Iterable[Wire]) -> None:
        """Wait until the server has handled all that these connections have sent."""
        self.wait("a PONG", wires, lambda wire: wire.open_pings <= 0)

    def wait(self, what: str, wires: Iterable[Wire], is_done: Callable[[Wire], bool]) -> None:
        """Serve all connections until each of these has met the condition."""
        end = time.monotonic() + self._timeout_s
        for wire in wires:
            while not is_done(wire):
                if time.monotonic() > end:
                    raise TimeoutError(f"waited for {what} on a connection with interest in {wire.interest} subjects")
                self._serve()

    def close(self, wires: Iterable[Wire]) -> None:
        """Reset these connections."""
        for wire in wires:
            del self._open[wire.socket.fileno()]
            self._epoll.unregister(wire.socket)
            wire.socket.close()

    def close_all(self) -> None:
        """Reset all connections."""
        self.close(list(self._open.values()))

    def _queue(self, wire: Wire, frames: bytes) -> None:
        wire.unsent = memoryview(bytes(wire.unsent) + frames)
        self._epoll.modify(wire.socket, select.EPOLLIN | select.EPOLLOUT)

    def _serve(self) -> None:
        for descriptor, events in self._epoll.poll(_POLL_S):
            wire = self._open[descriptor]
            if events & ~select.EPOLLOUT and (response := wire.receive()):
                self._queue(wire, response)
            if events & select.EPOLLOUT:
                with contextlib.suppress(BlockingIOError):
                    wire.unsent = wire.unsent[wire.socket.send(wire.unsent[:_CHUNK_BYTES]) :]
                if not wire.unsent:
                    self._epoll.modify(descriptor, select.EPOLLIN)
