"""Allocates ports for servers whose address must be known in advance, or must stay the same across restarts."""

from __future__ import annotations

import atexit
import errno
import os
import random
import socket
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from natsfleet.shared.linux.sockets import format_abstract_address
from natsfleet.testing.errors import ServerError

HOST: Final = "127.0.0.1"
PORTS: Final = range(15_000, 32_000)
"""Below the usual ephemeral range, so that an outgoing connection cannot take a port that is about to be used."""
BLOCK_SIZE: Final = 50

_lock: Final = threading.Lock()
_reservations: Final[list[socket.socket]] = []
_unused: Final[deque[int]] = deque()
os.register_at_fork(after_in_child=_unused.clear)


def free_ports(count: int) -> list[int]:
    """Return `count` unused ports. No other call in any process returns them until this process exits."""
    ports = []
    for _ in range(count):
        with socket.socket() as probe:
            ports.append(_bind_to_free_port(probe))
    return ports


@contextmanager
def hold_port() -> Iterator[int]:
    """Yield an unused port for a server that sets SO_REUSEADDR, and take it back afterwards.

    A socket stays bound to the port without listening. The server can listen beside it, and while the server is down the
    kernel refuses connections, but gives the port to no program that asks for a free one.
    """
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        port = _bind_to_free_port(holder)
        try:
            yield port
        finally:
            holder.close()
            _unused.appendleft(port)  # It is used last, because clients of its server may still try to reconnect.


def _bind_to_free_port(sock: socket.socket) -> int:
    with _lock:
        while True:
            if not _unused:
                _unused.extend(_reserve_block())
            port = _unused.pop()
            if _try_bind(sock, (HOST, port)):
                return port


def _reserve_block() -> range:
    """Reserve a block of ports by binding an abstract Unix socket, which the kernel releases on exit."""
    starts = PORTS[::BLOCK_SIZE]
    reservation = socket.socket(socket.AF_UNIX)
    for start in random.SystemRandom().sample(starts, len(starts)):
        if _try_bind(reservation, format_abstract_address(f"natsfleet-test-ports-{start}")):
            _reservations.append(reservation)
            return range(start, start + BLOCK_SIZE)
    reservation.close()
    raise ServerError(f"test processes have reserved all ports from {PORTS[0]} to {PORTS[-1]}")


def _try_bind(sock: socket.socket, address: str | tuple[str, int]) -> bool:
    try:
        sock.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True


@atexit.register
def _close_reservations() -> None:
    """Spare the tests a warning about sockets that are left open."""
    for reservation in _reservations:
        reservation.close()
