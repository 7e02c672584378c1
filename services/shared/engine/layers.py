"""What lies between a socket and the protocol on a connection to another server: sessions of TLS, S2 and WebSocket."""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

from services.shared.engine import _native

TlsSession: TypeAlias = _native.TlsSession
S2Session: TypeAlias = _native.S2Session
S2Error: TypeAlias = _native.S2Error
WebsocketSession: TypeAlias = _native.WebsocketSession
WebsocketError: TypeAlias = _native.WebsocketError

LEAF_MESSAGE_BYTES_MAX: Final = 128 << 20
"""The largest inflated WebSocket message on a leafnode connection: nats-server puts all pending output into one."""


class WebsocketLayer(Struct, frozen=True, kw_only=True):
    """What the HTTP upgrade agreed. `frame_bytes_max` of None does not split output."""

    compress: bool
    masked_input: bool
    frame_bytes_max: int | None
    fragment_compressed: bool
    message_bytes_max: int

    @property
    def agreed(self) -> tuple[bool, bool, int | None, bool, int]:
        """The same, as the native module wants it."""
        return (
            self.compress, self.masked_input, self.frame_bytes_max, self.fragment_compressed, self.message_bytes_max
        )  # fmt: skip


class Layers(Struct, frozen=True, kw_only=True):
    """The sessions that a handshake agreed (`runtime.layered_stream`); the engine takes what is in them.

    `received` was read from the socket already, where there are no sessions that keep it.
    """

    received: bytes = b""
    tls: TlsSession | None = None
    framing: WebsocketSession | None = None
    s2: S2Session | None = None
