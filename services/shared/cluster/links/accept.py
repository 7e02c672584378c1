"""Accepts routes and gateways. Unlike clients and leafnodes, they do not queue behind a burst of TLS handshakes."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from natsfleet.shared.cluster.links.dial import RETRY_S, Link, LinkError, format_socket_error
from natsfleet.shared.cluster.links.tls import LinkTlsError
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason

HANDSHAKES_MAX: Final = 256
"""Maximum concurrent inbound handshakes on one listener."""


async def accept_links(
    listener: socket.socket,
    handshake: Callable[[Link], Awaitable[CloseReason | None]],
    *,
    kind: str,
    log: Logger,
    on_refused: Callable[[CloseReason, str], None],
) -> None:
    """Run `handshake` on each connection until cancelled.

    It returns why it has refused the peer, if it has. It may raise LinkError or OSError.
    """

    async def serve(connection: socket.socket, ip: str, port: int) -> None:
        with connection, Boundary(log, f"a {kind} handshake"):
            link = Link(stream=LayeredStream(trio.socket.from_stdlib_socket(connection)), ip=ip, port=port)
            try:
                # A probe of the port times out or disconnects.
                if (reason := await handshake(link)) and reason is not CloseReason.AUTHENTICATION_TIMEOUT:
                    on_refused(reason, f"a {kind} from {ip}: {reason.text}")
            except LinkTlsError as error:
                log.error(f"{link.address} - {error}")
                if "certificate" in str(error):
                    on_refused(CloseReason.TLS_HANDSHAKE_FAILURE, f"a {kind} from {ip}: {error}")
            except (LinkError, OSError) as error:
                cause = format_socket_error(error)
                log.debug(f"{link.address} - {kind.capitalize()} connection lost during handshake: {cause}")

    async with trio.open_nursery() as nursery:
        while True:
            await trio.lowlevel.wait_readable(listener)
            try:
                connection, address = listener.accept()
            except (BlockingIOError, ConnectionAbortedError):
                continue
            except OSError as error:
                log.error(f"Error accepting a {kind}: {error}; trying again in {RETRY_S} s")
                await trio.sleep(RETRY_S)
                continue
            if len(nursery.child_tasks) >= HANDSHAKES_MAX:
                connection.close()
            else:
                nursery.start_soon(serve, connection, address[0].removeprefix("::ffff:"), address[1])
