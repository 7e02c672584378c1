"""Passes a Raft connection from the router, which has authenticated it, to the JetStream role of the same node.

That role opens a role link, called an offer, for each connection that it is ready to take. The link stays open for as long
as the connection lasts, and either side ends the connection by closing the link.
"""

from __future__ import annotations

import os
import socket
from typing import Final

import msgspec

RAFT_ROLE: Final = "raft"
"""The name under which an offer is passed to the router."""
RECEIVED_BYTES_MAX: Final = 4096
_MESSAGE_BYTES_MAX: Final = 128 << 10
"""Room for a server's name from an INFO line, and for the received bytes."""


class RaftPeer(msgspec.Struct, frozen=True, kw_only=True):
    """What the router knows about the other end of a connection.

    `key_hash` is the pin of the certificate that the router has accepted, and is empty without TLS. `received` is input
    that the router has read past its handshake.
    """

    server_name: str
    was_dialed: bool
    key_hash: str
    received: bytes


class PassedConnection(msgspec.Struct, frozen=True):
    connection: socket.socket
    peer: RaftPeer


def pass_connection(offer: socket.socket, fd: int, peer: RaftPeer) -> None:
    """Send a copy of the descriptor without waiting. Raise OSError if the JetStream role has gone."""
    socket.send_fds(offer, [msgspec.msgpack.encode(peer)], [fd])


def receive_connection(offer: socket.socket) -> PassedConnection | None:
    """Read from an offer that has become readable. Return None if the router has closed it."""
    try:
        message, fds, _, _ = socket.recv_fds(offer, _MESSAGE_BYTES_MAX, 1)
    except ConnectionError:
        return None
    if not fds:  # The kernel also drops the descriptor if this process has too many.
        return None
    os.set_inheritable(fds[0], False)
    return PassedConnection(socket.socket(fileno=fds[0]), msgspec.msgpack.decode(message, type=RaftPeer))
