"""The maintenance socket, through which a tool on the node's host reaches the node without its client port.

Each supervisor listens on an abstract datagram socket, and keeps its address and a token in a file that only its user can
read. A tool sends the token, a request and one end of a socket pair, on which it then gets the response.

See `docs/design/operations.md#maintenance`.
"""

from __future__ import annotations

import socket
from typing import Final, Literal

from msgspec import Struct

from natsfleet.shared.linux.sockets import format_abstract_address

KEY_SUFFIX: Final = ".maintenance"
LINK_ROLE: Final = "maintenance"
"""The role name under which the router knows a tool's connection."""

Request = Literal["link", "changes", "reload"]
"""`link` gives a connection in the system account. The others answer with one JSON object."""


class MaintenanceKey(Struct, frozen=True, kw_only=True):
    """The content of a key file. `port` is the client port, or 0 if this supervisor runs no router."""

    address: str
    token: str
    server_name: str
    pid: int
    port: int
    monitor_url: str = ""
    """Where a program on this host reaches the monitoring port, if this supervisor has one."""
    monitor_token: str = ""
    """The bearer token for `monitor_url`. Unlike `token`, it only allows reading."""


class ReloadResponse(Struct, frozen=True):
    """The response to `reload`."""

    error: str = ""


def open_request(key: MaintenanceKey, request: Request, *, timeout_s: float = 0) -> socket.socket:
    """Send a request and return the socket of its response. Raise OSError.

    The kernel queues only about ten requests. If that queue is full, wait for up to `timeout_s`, or without a timeout
    raise BlockingIOError.
    """
    ours, theirs = socket.socketpair()
    with theirs, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        try:
            channel.settimeout(timeout_s)
            channel.connect(format_abstract_address(key.address))
            socket.send_fds(channel, [f"{key.token} {request}".encode()], [theirs.fileno()])
        except OSError:
            ours.close()
            raise
    return ours


def is_listening(key: MaintenanceKey) -> bool:
    """Return whether the supervisor that wrote the key runs in this network namespace."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
        return channel.connect_ex(format_abstract_address(key.address)) == 0
