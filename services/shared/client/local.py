"""Reaches a node on this host through its maintenance socket, whatever secures its client port."""

from __future__ import annotations

import os
import socket
from typing import Final, TypeVar

import anyio
from anyio.streams.buffered import BufferedByteStream

from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.client.handshake import HandshakeError, Link, ServerInfo, TlsPolicy, read_line, wrap_socket
from natsfleet.shared.process.local_nodes import NODE_VARIABLE, ONLY_NODE, LocalNode, find_local_nodes
from natsfleet.shared.process.maintenance import MaintenanceKey, Request, open_request
from natsfleet.shared.wire.untrusted_json import decode_json

RESPONSE_S: Final = 60.0
_RETRY_S: Final = 0.02

_Response = TypeVar("_Response")


def select_local_node(wanted: str) -> LocalNode:
    """Return the node with this server name or process ID, or ONLY_NODE. Raise CommandError unless there is one."""
    nodes = find_local_nodes({**os.environ, NODE_VARIABLE: wanted})
    if len(nodes) == 1:
        return nodes[0]
    if nodes:
        listed = ", ".join(f"{node.router.server_name} (pid {node.router.pid})" for node in nodes)
        raise CommandError(f"several nodes run here: {listed}; set {NODE_VARIABLE} to the name or the pid of one")
    raise CommandError(
        f"no node {'' if wanted == ONLY_NODE else f'{wanted} '}with a maintenance socket runs here; run the command on "
        "the node's host or in its container, as its user or as root"
    )


async def open_local_link(wanted: str, tls: TlsPolicy, *, timeout_s: float) -> Link:
    """Open a connection in the system account. Raise HandshakeError."""
    try:
        with anyio.fail_after(timeout_s):
            sock = await _request_link(select_local_node(wanted).router)
            stream = BufferedByteStream(await wrap_socket(sock))
            try:
                info = decode_json((await read_line(stream)).removeprefix(b"INFO "), ServerInfo)
            except BaseException:
                await anyio.aclose_forcefully(stream)
                raise
    except TimeoutError:
        raise HandshakeError(f"it did not answer within {timeout_s:.0f} s") from None
    except (CommandError, OSError) as error:
        raise HandshakeError(str(error)) from None
    except (ValueError, anyio.BrokenResourceError):
        raise HandshakeError("it refused the request") from None
    return Link(stream, info, tls)


async def _request_link(key: MaintenanceKey) -> socket.socket:
    """Wait for room in the supervisor's queue without blocking the event loop."""
    while True:
        try:
            return open_request(key, "link")
        except BlockingIOError:
            await anyio.sleep(_RETRY_S)


def ask_supervisor(key: MaintenanceKey, request: Request, response_type: type[_Response]) -> _Response:
    """Return a supervisor's response. Raise CommandError."""
    try:
        with open_request(key, request, timeout_s=RESPONSE_S) as sock, sock.makefile("rb") as stream:
            sock.settimeout(RESPONSE_S)
            text = stream.read()
        if not text:
            raise CommandError(f"{key.server_name} did not answer; it may be stopping")
        return decode_json(text, response_type)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot use the maintenance socket of {key.server_name}: {error}") from None
