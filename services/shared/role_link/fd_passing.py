"""Creates role links by passing one end of a socket pair to the router.

The supervisor creates a datagram socket pair (the rendezvous) per router and keeps both ends open. Either side can
therefore restart at any time: passed descriptors stay queued, and a role that loses its link sends a new one.
"""

from __future__ import annotations

import os
import socket
from typing import Final

from msgspec import Struct

RENDEZVOUS: Final = "link"
"""Key of the rendezvous in `RolePlan.sockets`."""
_ROLE_BYTES_MAX: Final = 64
_SEND_BUFFER_BYTES: Final = 4 << 20
"""Requested size. The kernel caps it at `net.core.wmem_max`."""


class PassedLink(Struct, frozen=True, kw_only=True):
    """The router's end of a link, as a non-blocking descriptor, and the role at the other end."""

    role: str
    fd: int


def sibling_rendezvous(router: int) -> str:
    """Return the key of a sibling router's rendezvous in `RolePlan.sockets`."""
    return f"{RENDEZVOUS}-{router}"


def enlarge_send_buffer(link: socket.socket) -> None:
    """Enlarge a Unix socket's send buffer, which is not autotuned like TCP's."""
    link.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)


def make_rendezvous() -> tuple[int, int]:
    """Return the router's end and the roles' end of a new rendezvous."""
    router_end, role_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    router_end.setblocking(False)
    return router_end.detach(), role_end.detach()


def send_link(rendezvous: int, role: str) -> socket.socket:
    """Create a link, pass one end to the router and return the other, non-blocking. Raise OSError if the send fails."""
    role_end, router_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    enlarge_send_buffer(role_end)
    enlarge_send_buffer(router_end)
    with router_end:
        try:
            pass_link(rendezvous, role, router_end)
        except OSError:
            role_end.close()
            raise
    role_end.setblocking(False)
    return role_end


def pass_link(rendezvous: int, role: str, router_end: socket.socket) -> None:
    """Pass a copy of a link's end to the router, without waiting. Raise OSError if the send fails."""
    with socket.socket(fileno=os.dup(rendezvous)) as channel:
        channel.settimeout(0)
        socket.send_fds(channel, [role.encode()], [router_end.fileno()])


def receive_links(rendezvous: socket.socket) -> list[PassedLink]:
    """Return the links passed since the last call."""
    links: list[PassedLink] = []
    while True:
        try:
            role, passed, _, _ = socket.recv_fds(rendezvous, _ROLE_BYTES_MAX, 1)
        except BlockingIOError:
            return links
        for fd in passed:
            os.set_blocking(fd, False)
            os.set_inheritable(fd, False)
            links.append(PassedLink(role=role.decode(), fd=fd))
        if not passed:
            return links
