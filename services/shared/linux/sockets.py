"""The state of TCP connections, abstract Unix sockets, and the user at a Unix socket's other end."""

from __future__ import annotations

import select
import socket
import struct
from typing import Final, NamedTuple, Protocol

_LAST_INPUT_FIELD: Final = struct.Struct("52xI")
"""`tcpi_last_data_recv` in Linux's `struct tcp_info`, in milliseconds."""
_RTT_FIELD: Final = struct.Struct("68xI")
"""`tcpi_rtt` in Linux's `struct tcp_info`, in microseconds."""
_ACKED_FIELD: Final = struct.Struct("120xQ")
"""`tcpi_bytes_acked` in Linux's `struct tcp_info`."""
_CREDENTIALS: Final = struct.Struct("iII")
"""pid, uid, gid."""


class _Socket(Protocol):
    """A socket of the standard library or of trio."""

    def fileno(self) -> int: ...

    def getsockopt(self, level: int, name: int, size: int, /) -> bytes: ...


class Datagram(NamedTuple):
    """`uid` is the sender's user. The receiver must close `descriptors`."""

    data: bytes
    uid: int
    descriptors: list[int]


def _read_tcp_info(connection: _Socket, field: struct.Struct) -> int:
    """Return one field of the kernel's `struct tcp_info`, or zero if the kernel does not measure this socket."""
    try:
        return int(field.unpack(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, field.size))[0])
    except (OSError, struct.error):
        return 0


def input_age_s(connection: _Socket) -> float:
    """Return the time since the kernel received the peer's last data or, before that, its connection."""
    return _read_tcp_info(connection, _LAST_INPUT_FIELD) / 1e3


def read_rtt_s(connection: _Socket) -> float:
    """Return the kernel's estimate of the round-trip time, or zero if it has none."""
    return _read_tcp_info(connection, _RTT_FIELD) / 1e6


def count_acked_bytes(connection: _Socket) -> int:
    """Return how many bytes the peer's kernel has taken, or zero if that is not known."""
    return _read_tcp_info(connection, _ACKED_FIELD)


def has_hung_up(connection: _Socket) -> bool:
    """Return whether the peer has closed its side, even if unread input precedes that."""
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))


def enable_keepalive(connection: socket.socket, *, interval_s: int, probes: int) -> None:
    """Make the kernel close a TCP connection whose peer misses so many probes, or leaves data unacknowledged as long."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, interval_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_s)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, (probes + 1) * interval_s * 1000)


def format_abstract_address(name: str) -> str:
    """Return the address of a Unix socket that has no file, and that only its network namespace can reach."""
    return f"\0{name}"


def read_peer_uid(connection: socket.socket) -> int:
    _, uid, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return int(uid)


def bind_datagram_socket(name: str) -> socket.socket:
    """Return a non-blocking abstract socket for `receive_datagram`."""
    bound = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    bound.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    bound.bind(format_abstract_address(name))
    return bound


def receive_datagram(bound: socket.socket, *, bytes_max: int) -> Datagram:
    """Leave room for one descriptor. Raise BlockingIOError if no datagram waits."""
    space = socket.CMSG_SPACE(_CREDENTIALS.size) + socket.CMSG_SPACE(struct.calcsize("i"))
    data, ancillary, _, _ = bound.recvmsg(bytes_max, space, socket.MSG_CMSG_CLOEXEC)
    parts = {kind: part for _, kind, part in ancillary}
    _, uid, _ = _CREDENTIALS.unpack(parts[socket.SCM_CREDENTIALS])
    return Datagram(data, uid, [fd for (fd,) in struct.iter_unpack("i", parts.get(socket.SCM_RIGHTS, b""))])
