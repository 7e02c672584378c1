"""The extra time that a step of a handshake gets on a slow link."""

from __future__ import annotations

import socket
import struct
from typing import Final

import trio

ROUND_TRIPS: Final = 3
"""A TLS 1.2 handshake takes two round trips, and a lost packet takes another."""
ALLOWANCE_MAX_S: Final = 15.0
"""The peer can make its round trip as long as it likes."""
_RTT_FIELD: Final = struct.Struct("68xI")
"""`tcpi_rtt` in Linux's `struct tcp_info`, in microseconds."""


def allowance_s(connection: socket.socket | trio.socket.SocketType, *, observed_s: float = 0.0) -> float:
    """Return the time to add to a deadline. `observed_s` is a delay that the kernel may not see, as behind a proxy."""
    try:
        (rtt_us,) = _RTT_FIELD.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RTT_FIELD.size))
    except (OSError, struct.error):
        rtt_us = 0  # The kernel does not measure this socket.
    return min(ROUND_TRIPS * max(float(rtt_us) / 1e6, observed_s), ALLOWANCE_MAX_S)
