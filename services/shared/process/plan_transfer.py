"""Sends a new role its plan and sockets, as the first message on the control channel.

A single byte carries the descriptors, followed by a `Start` frame. Both are consumed before the role's code runs.
"""

from __future__ import annotations

import os
import socket
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.process.control import (
    FRAME_BYTES_MAX,
    LENGTH_BYTES,
    ChannelClosedError,
    ControlChannel,
    Start,
    decode_record,
)
from natsfleet.shared.process.role_plan import RolePlan

SOCKETS_MAX: Final = 128
_FD_MARKER: Final = b"\0"


def send_plan(channel: ControlChannel, plan: RolePlan) -> None:
    """Send the plan without blocking. Do nothing if the role has already exited."""
    with socket.socket(fileno=os.dup(channel.fd)) as sock:
        try:
            if plan.sockets:
                socket.send_fds(sock, [_FD_MARKER], list(plan.sockets.values()))
            else:
                sock.send(_FD_MARKER)
        except (BrokenPipeError, ConnectionResetError):
            return
    channel.send(Start(plan=plan))


def receive_plan(control: int) -> RolePlan:
    """Block until the plan arrives, and return it with this process's descriptor numbers.

    Later frames are left unread. Raise ChannelClosedError if the supervisor exits or does not need this role.
    """
    with socket.socket(fileno=os.dup(control)) as channel:
        marker, sockets, _, _ = socket.recv_fds(channel, len(_FD_MARKER), SOCKETS_MAX)
        if not marker:
            raise ChannelClosedError
        for fd in sockets:
            os.set_inheritable(fd, False)
        length = int.from_bytes(_read_exactly(channel, LENGTH_BYTES))
        if length > FRAME_BYTES_MAX:
            raise ChannelClosedError(f"role plan of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}")
        record = decode_record(_read_exactly(channel, length))
    if not isinstance(record, Start):
        raise ChannelClosedError(f"received {type(record).__name__} before the role plan")
    return replace(record.plan, control=control, sockets=dict(zip(record.plan.sockets, sockets, strict=True)))


def _read_exactly(channel: socket.socket, count: int) -> bytes:
    data = bytearray()
    while len(data) < count:
        chunk = channel.recv(count - len(data))
        if not chunk:
            raise ChannelClosedError
        data += chunk
    return bytes(data)
