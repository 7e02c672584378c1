"""The TLS, S2 and WebSocket layers between a socket and the NATS protocol."""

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


class WebsocketParams(Struct, frozen=True, kw_only=True):
    """Parameters negotiated in the HTTP upgrade. If `frame_bytes_max` is None, output is not fragmented."""

    compress: bool
    masked_input: bool
    frame_bytes_max: int | None
    fragment_compressed: bool
    message_bytes_max: int

    @property
    def native_options(self) -> tuple[bool, bool, int | None, bool, int]:
        """The fields in the order that the native module expects."""
        return (
            self.compress,
            self.masked_input,
            self.frame_bytes_max,
            self.fragment_compressed,
            self.message_bytes_max,
        )


class Layers(Struct, frozen=True, kw_only=True):
    """The sessions negotiated in a handshake, which the engine takes over.

    `received` holds bytes already read from the socket when no session buffers them.
    """

    received: bytes = b""
    tls: TlsSession | None = None
    framing: WebsocketSession | None = None
    s2: S2Session | None = None
