"""The PINGs and logins by which the probes measure the waits of a user in another account."""

from __future__ import annotations

import socket

from bench.comparison.topologies import HOST
from bench.kit.probe import Series
from bench.router_shapes.shapes import BYSTANDER
from bench.router_shapes.wires import PING, encode_login

_CONNECT_S = 1.0
_READ_BYTES = 1 << 16


class Pings(Series):
    """PINGs on one connection, or each on a new one with `logs_in`. After a failure the wait lasts until a PONG."""

    def __init__(self, port: int, *, logs_in: bool) -> None:
        super().__init__()
        self._port = port
        self._logs_in = logs_in
        self._socket: socket.socket | None = None
        self._received = b""

    def fileno(self) -> int:
        return self._socket.fileno() if self._socket else -1

    def send(self) -> None:
        is_new = self._begin_wait()
        try:
            if self._socket is None:
                self._socket = socket.create_connection((HOST, self._port), timeout=_CONNECT_S)
                self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._socket.sendall(encode_login(BYSTANDER) + PING)
            elif is_new:
                self._socket.sendall(PING)
        except OSError:
            self._disconnect()

    def receive(self) -> None:
        try:
            data = self._socket.recv(_READ_BYTES) if self._socket else b""
        except OSError:
            data = b""
        _, pong, self._received = (self._received + data).rpartition(b"PONG\r\n")
        if pong:
            self._end_wait()
        if not data or (pong and self._logs_in):
            self._disconnect()

    def _disconnect(self) -> None:
        if self._socket:
            self._socket.close()
        self._socket, self._received = None, b""
