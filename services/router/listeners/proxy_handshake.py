"""Read a connection's PROXY header with a timeout."""

from __future__ import annotations

from typing import Final

from natsfleet.router.listeners.proxy_protocol import Incomplete, ProxyHeader, ProxyHeaderError, parse_proxy_header
from natsfleet.shared.net.handshake_socket import HandshakeSocket
from natsfleet.shared.net.tls import READ_BYTES, send_all

HEADER_TIMEOUT_S: Final = 5.0


async def receive_proxy_header(
    stream: HandshakeSocket, *, info_line: bytes = b"", received: bytes = b""
) -> ProxyHeader:
    """Send `info_line`, then read the PROXY header, starting with the bytes in `received`.

    Raise ProxyHeaderError on an invalid header, EOF or timeout, and OSError on a socket error.
    """
    buffer = bytearray(received)
    missing = "protocol version"
    with stream.time_limit(HEADER_TIMEOUT_S):
        if info_line:
            await send_all(stream, info_line)
        while True:
            outcome = parse_proxy_header(buffer)
            if not isinstance(outcome, Incomplete):
                return outcome
            missing = outcome.missing
            data = await stream.recv(READ_BYTES)
            if not data:
                raise ProxyHeaderError(f"failed to read {missing}: EOF")
            buffer += data
    raise ProxyHeaderError(f"failed to read {missing}: i/o timeout")
