"""The TLS, S2 and WebSocket layers between a socket and the NATS protocol."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.shared.engine.native import S2Session, TlsSession, WebsocketSession

LEAF_MESSAGE_BYTES_MAX: Final = 128 << 20
"""The largest inflated WebSocket message on a leafnode connection: nats-server puts all pending output into one."""


class Layers(Struct, frozen=True, kw_only=True):
    """The sessions negotiated in a handshake, which the engine takes over.

    `received` holds bytes already read from the socket when no session buffers them.
    """

    received: bytes = b""
    tls: TlsSession | None = None
    framing: WebsocketSession | None = None
    s2: S2Session | None = None
