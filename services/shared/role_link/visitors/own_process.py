"""Asks the kernel whether a connection comes from a program of the server's own user that cannot be a proxy.

That user can read the server's files anyway. A proxy has to get its requests from somewhere: it listens, has accepted a
connection, or has a connection to another host. A proxy that gets them through a pipe looks like a script, which is why
this is used only with `trust_local_programs`.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from natsfleet.shared.role_link.console import is_loopback

_LISTENING: Final = "0A"
_UNIX_UNNAMED_FIELDS: Final = 7
"""A row of /proc/net/unix has a further field if the socket has a name."""


class Endpoint(NamedTuple):
    ip: str
    port: int


class _Socket(NamedTuple):
    """A row of /proc/net/tcp. The addresses are still in its hexadecimal form."""

    local: str
    remote: str
    state: str
    uid: int
    inode: str


def is_own_process(peer: Endpoint, server: Endpoint) -> bool:
    """Return whether such a program has connected from `peer` to `server`. This reads /proc, so it needs a thread."""
    with suppress(OSError):
        ports = f":{peer.port:04X}", f":{server.port:04X}"
        for each in _read_tcp_sockets():
            if (each.local[-5:], each.remote[-5:]) == ports and _decode_ip(each.local) == peer.ip:
                owners = list(_find_owners(each.inode)) if each.uid == os.geteuid() else []
                return bool(owners) and all(map(_can_only_ask, owners))
    return False


def _read_table(name: str) -> list[list[str]]:
    path = Path("/proc/net", name)
    return [line.split() for line in path.read_text(errors="replace").splitlines()[1:]] if path.exists() else []


def _read_tcp_sockets() -> list[_Socket]:
    return [_Socket(row[1], row[2], row[3], int(row[7]), row[9]) for row in _read_table("tcp") + _read_table("tcp6")]


def _decode_ip(text: str) -> str:
    """The kernel prints an address as words of 32 bits, in the machine's byte order."""
    digits = text.partition(":")[0]
    words = (int(digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(digits), 8))
    address = ip_address(b"".join(words))
    return str(getattr(address, "ipv4_mapped", None) or address)


def _find_owners(inode: str) -> Iterator[dict[str, str]]:
    """Yield all sockets of each process that has this one, as the descriptor's path by inode."""
    for pid in filter(str.isdigit, os.listdir("/proc")):
        sockets: dict[str, str] = {}
        with suppress(OSError), os.scandir(f"/proc/{pid}/fd") as descriptors:  # another user's, or it has exited
            for descriptor in descriptors:
                with suppress(FileNotFoundError):
                    if (target := os.readlink(descriptor)).startswith("socket:["):
                        sockets[target.removeprefix("socket:[").removesuffix("]")] = descriptor.path
        if inode in sockets:
            yield sockets


def _can_only_ask(sockets: dict[str, str]) -> bool:
    """Return whether a process accepts no connections, and has TCP connections only to this host."""
    table = _read_tcp_sockets()
    listening_ports = {each.local[-5:] for each in table if each.state == _LISTENING}
    outgoing = {
        each.inode
        for each in table
        if each.inode in sockets and each.local[-5:] not in listening_ports and is_loopback(_decode_ip(each.remote))
    }
    # An accepted Unix socket has the name of its listener. One that has connected, or is half of a pair, has none.
    outgoing |= {row[6] for row in _read_table("unix") if len(row) == _UNIX_UNNAMED_FIELDS}
    for inode, path in sockets.items():
        # A socket of another network namespace is in no table, so the protocol is read from the descriptor.
        with suppress(FileNotFoundError):
            if inode not in outgoing and re.search(b"TCP|UNIX", os.getxattr(path, "system.sockprotoname")):
                return False
    return True
