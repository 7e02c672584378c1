"""Accept connections from a listening socket in bounded batches."""

from __future__ import annotations

import socket
from collections.abc import Callable

import trio

from services.shared.net.handshake_batches import handshake_batches
from services.shared.telemetry.log import Logger

ACCEPTS_MAX = 32
"""Maximum number of connections accepted before yielding to other tasks. It bounds the work of one iteration of the
event loop, of which a handshake needs several before its timeout.
"""

RETRY_DELAY_S = 0.1
"""Delay after accept() fails, typically for lack of file descriptors or memory."""


async def accept_loop(
    listener: socket.socket, on_connection: Callable[[socket.socket, str, int], None], log: Logger
) -> None:
    """Call `on_connection(socket, ip, port)` with each accepted, non-blocking socket, until cancelled."""
    while True:
        await handshake_batches().wait_for_capacity()
        await trio.lowlevel.wait_readable(listener)
        for _ in range(ACCEPTS_MAX):
            try:
                connection, address = listener.accept()
            except BlockingIOError:
                break
            except ConnectionAbortedError:
                continue
            except OSError as error:
                log.error(f"Error accepting a connection: {error}; trying again in {RETRY_DELAY_S} s")
                await trio.sleep(RETRY_DELAY_S)
                break
            connection.setblocking(False)
            ip = address[0]
            on_connection(connection, ip.removeprefix("::ffff:"), address[1])
