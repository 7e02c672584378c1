"""How the processes of a node get links to the router: one end of a socket pair is passed over a Unix socket.

The supervisor makes one rendezvous per router, a pair of datagram sockets, and keeps both ends open for as long as the
node lives. A role makes the link itself and sends one end; the router takes it when it comes to it. So either side may
restart at any time: what was sent waits in the socket, and a role whose link ended simply sends another one.
"""

from __future__ import annotations

import os
import socket
from typing import Final

from msgspec import Struct

RENDEZVOUS: Final = "link"
"""The name of the rendezvous among the sockets of a role's plan."""
_ROLE_BYTES_MAX: Final = 64
_SEND_BUFFER_BYTES: Final = 4 << 20
"""What is asked for. The kernel caps it at `net.core.wmem_max`."""


class PassedLink(Struct, frozen=True, kw_only=True):
    """The router's end of a link, as a non-blocking descriptor, and the role at the other end."""

    role: str
    fd: int


def sibling_rendezvous(router: int) -> str:
    """The name of another router's rendezvous among the sockets of a router's plan."""
    return f"{RENDEZVOUS}-{router}"


def widen(link: socket.socket) -> None:
    """Enlarges the send buffer of a Unix socket, which unlike TCP's does not grow by itself."""
    link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)


def make_rendezvous() -> tuple[int, int]:
    """Both ends: the router's first."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    ours.setblocking(False)
    return ours.detach(), theirs.detach()


def send_link(rendezvous: int, role: str) -> socket.socket:
    """Makes a link and passes its other end; returns ours, non-blocking. Raises OSError when nobody takes links."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    widen(ours)
    widen(theirs)
    with theirs, socket.socket(fileno=os.dup(rendezvous)) as door:
        door.settimeout(0)
        try:
            socket.send_fds(door, [role.encode()], [theirs.fileno()])
        except OSError:
            ours.close()
            raise
    ours.setblocking(False)
    return ours


def take_links(rendezvous: socket.socket) -> list[PassedLink]:
    """The ends that were passed since the last call; empty when there are none."""
    taken: list[PassedLink] = []
    while True:
        try:
            role, passed, _, _ = socket.recv_fds(rendezvous, _ROLE_BYTES_MAX, 1)
        except BlockingIOError:
            return taken
        for fd in passed:
            os.set_blocking(fd, False)
            os.set_inheritable(fd, False)
            taken.append(PassedLink(role=role.decode(), fd=fd))
        if not passed:
            return taken
