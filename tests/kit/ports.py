"""Allocate ports for servers whose address must be known in advance or stay the same across restarts."""

from __future__ import annotations

import random
import socket

PORTS = range(15_000, 32_000)
"""Below the ephemeral range, so that an outgoing connection cannot take a port that is about to be used."""
_rng = random.SystemRandom()


def free_ports(count: int) -> list[int]:
    """Return `count` distinct unused ports."""
    ports: list[int] = []
    while len(ports) < count:
        port = _rng.choice(PORTS)
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in ports:
            ports.append(port)
    return ports
