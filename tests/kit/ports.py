"""Allocate ports for servers whose address must be known in advance or stay the same across restarts."""

from __future__ import annotations

import errno
import random
import socket
import threading

PORTS = range(15_000, 32_000)
"""Below the ephemeral range, so that an outgoing connection cannot take a port that is about to be used."""
BLOCK_SIZE = 50

_lock = threading.Lock()
_reservations: list[socket.socket] = []
_unused: list[int] = []


def free_ports(count: int) -> list[int]:
    """Return `count` unused ports. No other call in any process returns them until this process exits."""
    ports: list[int] = []
    with _lock:
        while len(ports) < count:
            if not _unused:
                _unused.extend(_reserve_block())
            port = _unused.pop()
            with socket.socket() as probe:
                if _try_bind(probe, ("127.0.0.1", port)):
                    ports.append(port)
    return ports


def _reserve_block() -> range:
    """Reserve a block of ports by binding an abstract Unix socket, which the kernel releases on exit."""
    starts = PORTS[::BLOCK_SIZE]
    reservation = socket.socket(socket.AF_UNIX)
    for start in random.SystemRandom().sample(starts, len(starts)):
        if _try_bind(reservation, f"\0natsfleet-test-ports-{start}"):
            _reservations.append(reservation)
            return range(start, start + BLOCK_SIZE)
    reservation.close()
    raise AssertionError(f"all ports in {PORTS} are reserved")


def _try_bind(sock: socket.socket, address: str | tuple[str, int]) -> bool:
    try:
        sock.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
