"""Opens listening sockets with the same behavior and error messages as nats-server.

A wildcard host gives a dual-stack socket if IPv6 is available. A hostname binds its first address, preferring IPv4.
Sockets are non-blocking and have a long backlog, so connections queue in the kernel while a role restarts.
"""

from __future__ import annotations

import errno
import os
import socket
import time
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

BACKLOG_CONNECTIONS: Final = 65_535
"""The kernel caps this at net.core.somaxconn."""
BIND_TIMEOUT_NS: Final = 250_000_000
"""How long to retry a port that is in use.

The roles of a killed node hold its ports briefly (2 ms when idle, 40 ms seen under load), which must not fail an
immediate restart.
"""
BIND_RETRY_S: Final = 0.005
WILDCARDS: Final = frozenset({"", "0.0.0.0", "::", "[::]"})
LOOPBACK_VARIABLE: Final = "NATSFLEET_PUBLISHED_ON_LOOPBACK"
"""A variable, because it describes the container's ports."""


def is_published_on_loopback() -> bool:
    """Return whether a container engine forwards the host's loopback to the HTTP ports, and nothing else."""
    return os.environ.get(LOOPBACK_VARIABLE) == "1"


class ListenError(Exception):
    """Listening failed. The message matches nats-server's (`listen tcp H:P: bind: ...`)."""


class Listener(Struct, frozen=True, kw_only=True):
    """A listening socket. `host` is as configured, and `port` is the bound port."""

    name: str
    fd: int
    host: str
    port: int
    bound_host: str


def join_host_port(host: str, port: int) -> str:
    """Format `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host and not host.startswith("[") else f"{host}:{port}"


class ListenOptions(Struct, frozen=True, kw_only=True):
    """`reuse_port` sets SO_REUSEPORT. A `deferred` socket is bound but refuses connections until `start_listening`."""

    reuse_port: bool = False
    deferred: bool = False


DEFAULT_LISTEN_OPTIONS: Final = ListenOptions()


def open_listener(*, name: str, host: str, port: int, options: ListenOptions = DEFAULT_LISTEN_OPTIONS) -> Listener:
    """Open a listening socket; port -1 selects a random port. Raise ListenError on failure."""
    bind_port = max(port, 0)
    last: ListenError | None = None
    for family, address in _candidates(host, bind_port):
        try:
            return _open(name=name, host=host, bind_port=bind_port, family=family, address=address, options=options)
        except _FamilyUnusableError as error:
            last = error
    raise last or ListenError(f"listen tcp: lookup {host}: no such host")


def start_listening(fd: int) -> None:
    """Start listening on a deferred socket. May raise OSError."""
    with socket.socket(fileno=os.dup(fd)) as sock:
        sock.listen(BACKLOG_CONNECTIONS)


class _FamilyUnusableError(ListenError):
    """The address family is unavailable on this machine."""


def _open(
    *, name: str, host: str, bind_port: int, family: socket.AddressFamily, address: str, options: ListenOptions
) -> Listener:
    try:
        sock = socket.socket(family, socket.SOCK_STREAM)
    except OSError as error:
        raise _FamilyUnusableError(f"listen tcp {join_host_port(host, bind_port)}: socket: {_reason(error)}") from error
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if options.reuse_port:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, int(host not in WILDCARDS))
        _listen(sock, address, bind_port, deferred=options.deferred)
        sock.setblocking(False)
        bound_host, bound_port = sock.getsockname()[:2]
    except OSError as error:
        sock.close()
        unusable = family == socket.AF_INET6 and error.errno == errno.EADDRNOTAVAIL
        kind = _FamilyUnusableError if unusable else ListenError
        raise kind(f"listen tcp {join_host_port(host, bind_port)}: bind: {_reason(error)}") from error
    return Listener(name=name, fd=sock.detach(), host=host, port=bound_port, bound_host=bound_host)


def _listen(sock: socket.socket, address: str, port: int, *, deferred: bool) -> None:
    """Bind and listen, retrying briefly on EADDRINUSE."""
    deadline_ns = time.monotonic_ns() + BIND_TIMEOUT_NS
    is_bound = False
    while True:
        try:
            if not is_bound:
                sock.bind((address, port))
            is_bound = True
            if not deferred:
                sock.listen(BACKLOG_CONNECTIONS)
            return
        except OSError as error:
            if error.errno != errno.EADDRINUSE or time.monotonic_ns() >= deadline_ns:
                raise
        time.sleep(BIND_RETRY_S)


def _candidates(host: str, port: int) -> Sequence[tuple[socket.AddressFamily, str]]:
    """Return the addresses to try. Only a wildcard has two: IPv6, then IPv4."""
    if host in WILDCARDS:
        return [(socket.AF_INET6, "::"), (socket.AF_INET, "0.0.0.0")]
    try:
        # Pass bytes if possible: a str makes Python load the IDNA codec, which takes a millisecond.
        name = host.strip("[]")
        query = name.encode() if name.isascii() else name
        addresses = socket.getaddrinfo(query, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except (OSError, UnicodeError) as error:
        raise ListenError(f"listen tcp: lookup {host}: no such host") from error
    families = (socket.AF_INET, socket.AF_INET6)
    usable = [(family, str(address[0])) for family, _, _, _, address in addresses if family in families]
    return sorted(usable, key=lambda entry: entry[0] != socket.AF_INET)[:1]


def _reason(error: OSError) -> str:
    text = os.strerror(error.errno) if error.errno else str(error)
    return text[:1].lower() + text[1:]
