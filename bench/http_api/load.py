"""Repeats one HTTP request on many connections. It parses almost nothing, so that it leaves the cores to the servers."""

from __future__ import annotations

import re
import select
import socket
import time
from contextlib import ExitStack

_LENGTH = re.compile(rb"\r\ncontent-length: (\d+)\r\n", re.IGNORECASE)
_HEAD_BYTES_MAX = 2048
_SILENCE_S = 30


class _Connection:
    """Has one request open at a time."""

    def __init__(self, link: socket.socket) -> None:
        self.link = link
        self._head = b""
        self._missing_bytes = 0

    def receive(self, buffer: memoryview) -> bool:
        """Read once, and return whether the response is complete. Raise RuntimeError unless its status is 200."""
        count = self.link.recv_into(buffer)
        if not count:
            raise RuntimeError("the server has closed a connection")
        if self._missing_bytes:
            self._missing_bytes -= count
            return not self._missing_bytes
        head = self._head + buffer[: min(count, _HEAD_BYTES_MAX)]
        end = head.find(b"\r\n\r\n")
        if end < 0:
            self._head = head
            return False
        length = _LENGTH.search(head, 0, end + 2)
        if length is None or not head.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"unexpected response: {head!r}")
        self._missing_bytes = end + 4 + int(length[1]) - len(self._head) - count
        self._head = b""
        return not self._missing_bytes


def repeat(port: int, request: bytes, *, connections: int, seconds: float) -> int:
    """Send requests for that long, wait for the last responses, and return how many there were."""
    buffer = memoryview(bytearray(1 << 18))
    with ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        by_descriptor = {}
        for _ in range(connections):
            link = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            by_descriptor[link.fileno()] = _Connection(link)
            poller.register(link, select.EPOLLIN)
            link.sendall(request)
        deadline_s = time.monotonic() + seconds
        waiting = connections
        answered = 0
        while waiting:
            ready = poller.poll(_SILENCE_S)
            if not ready:
                raise RuntimeError("the server does not answer")
            is_over = time.monotonic() > deadline_s
            for descriptor, _ in ready:
                connection = by_descriptor[descriptor]
                if not connection.receive(buffer):
                    continue
                answered += 1
                if is_over:
                    waiting -= 1
                else:
                    connection.link.sendall(request)
    return answered
