"""A server-to-server connection during its handshake: a socket with optional TLS, S2 and WebSocket layers.

`send` and `recv` carry NATS protocol bytes; at most one task may call each at a time. After the handshake, `detach`
releases the socket and sessions for the engine. The caller handles negotiation, timeouts and closing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import trio

from natsfleet.shared.engine.layers import Layers
from natsfleet.shared.engine.native import S2Error, S2Session, TlsError, TlsSession, WebsocketError, WebsocketSession
from natsfleet.shared.linux.sockets import read_rtt_s
from natsfleet.shared.net.handshake_socket import Connection, HandshakeSocket, TimeLimit
from natsfleet.shared.net.tls import ByteStream, SecureStream, send_all, tls_handshake

ROUND_TRIPS: Final = 3
"""A TLS 1.2 handshake takes two round trips, and a lost packet takes another."""
ALLOWANCE_MAX_S: Final = 15.0
"""The peer can make its round trip as long as it likes."""
READ_BYTES: Final = 64 << 10


def allowance_s(connection: Connection, *, observed_s: float = 0.0) -> float:
    """Return the time to add to a deadline. `observed_s` is a delay that the kernel may not see, as behind a proxy."""
    rtt_s = read_rtt_s(connection)
    return min(ROUND_TRIPS * max(rtt_s, observed_s), ALLOWANCE_MAX_S)


class LayerError(ConnectionError):
    """The peer sent invalid TLS, S2 or WebSocket data."""


class LayeredStream:
    """A layered connection. The caller owns the socket. A `tls` session passed in must have completed its handshake."""

    __slots__ = ("_first_input_s", "_framing", "_opened", "_raw", "_s2", "_secure", "_socket", "tls")

    def __init__(self, socket: trio.socket.SocketType, *, tls: TlsSession | None = None) -> None:
        self._socket = socket
        self._raw = HandshakeSocket(socket)
        self._opened = trio.current_time()
        self._first_input_s = 0.0
        self.tls = tls
        self._secure = None if tls is None else SecureStream(self._raw, tls)
        self._framing: WebsocketSession | None = None
        self._s2: S2Session | None = None

    @property
    def compression(self) -> str:
        """The current S2 mode, or an empty string without compression."""
        return "" if self._s2 is None else self._s2.mode

    @property
    def transport(self) -> ByteStream:
        """The TLS stream or raw socket, used for the HTTP upgrade."""
        return self._secure or self._raw

    def step_timeout_s(self, timeout_s: float) -> float:
        """Return the time for a handshake step. It is longer than `timeout_s` on a link with a long round trip."""
        return timeout_s + allowance_s(self._socket, observed_s=self._first_input_s)

    def step_limit(self, timeout_s: float) -> TimeLimit:
        """Limit the time for which a handshake step waits for the peer."""
        return self._raw.time_limit(self.step_timeout_s(timeout_s))

    def has_hung_up(self) -> bool:
        return self._raw.has_hung_up()

    async def start_tls(self, session: TlsSession, received: bytes = b"") -> None:
        """Run the TLS handshake; `received` is input already read. Raise TlsHandshakeError on failure."""
        await tls_handshake(self._raw, session, received, is_urgent=True, has_hung_up=self.has_hung_up)
        self.tls, self._secure = session, SecureStream(self._raw, session)

    def start_websocket(self, session: WebsocketSession, received: bytes = b"") -> None:
        """Enable WebSocket framing; `received` is input read past the upgrade. May raise LayerError."""
        self._framing = session
        if received:
            session.unread(self._unframe(received))

    def start_compression(self, mode: str, thresholds_ns: Sequence[int], received: bytes = b"") -> bytes:
        """Enable S2 (below WebSocket, if present) and return `received` decompressed.

        Raise LayerError for invalid data, or for any early data over WebSocket, where both sides must wait. `s2_auto`
        uses the connection's age as its initial RTT.
        """
        if received and self._framing is not None:
            raise LayerError("the peer sent uncompressed data after compression was negotiated")
        rtt_ns = max(1, round((trio.current_time() - self._opened) * 1e9))
        self._s2 = S2Session(mode, rtt_ns=rtt_ns, thresholds_ns=thresholds_ns)
        return self._decompress(received) if received else b""

    async def recv(self) -> bytes:
        """Receive data, or b"" at EOF. May raise OSError."""
        framing = self._framing
        if framing is None:
            return await self._recv_compressed()
        while True:
            received = b"" if framing.has_more else await self._recv_compressed()
            if not received and not framing.has_more:
                return b""
            plain = self._unframe(received)
            await self._send_compressed(framing.take_output())
            if plain or framing.closed:
                return plain

    async def send(self, data: bytes) -> None:
        """Send all of `data`. May raise OSError."""
        await self._send_compressed(self._framing.frame(data) if data and self._framing is not None else data)

    async def send_eof(self) -> None:
        """Shut down the sending side."""
        if self.tls is not None:
            self.tls.close_notify()
            await send_all(self._raw, self.tls.take_output())
        self._socket.shutdown(trio.socket.SHUT_WR)

    def detach(self, unread: bytes) -> tuple[int, Layers]:
        """Return the descriptor, now owned by the caller, and its layers. `unread` is pushed back as pending input."""
        top_layer = self._framing or self._s2 or self._secure
        if top_layer is not None:
            top_layer.unread(unread)
        received = unread if top_layer is None else b""
        return self._socket.detach(), Layers(received=received, tls=self.tls, framing=self._framing, s2=self._s2)

    def _decompress(self, received: bytes) -> bytes:
        assert self._s2 is not None, "the layer must be enabled"
        try:
            return self._s2.receive(received)
        except S2Error as error:
            raise LayerError(str(error)) from error

    def _unframe(self, received: bytes) -> bytes:
        assert self._framing is not None, "the layer must be enabled"
        try:
            return self._framing.receive(received)
        except WebsocketError as error:
            raise LayerError(str(error)) from error

    async def _recv_compressed(self) -> bytes:
        while True:
            if self._s2 is not None and self._s2.has_more:
                return self._decompress(b"")
            received = await self._recv_transport()
            self._first_input_s = self._first_input_s or trio.current_time() - self._opened
            if self._s2 is None or not received:
                return received
            if plain := self._decompress(received):
                return plain

    async def _send_compressed(self, data: bytes) -> None:
        if self._s2 is not None:
            data = self._s2.compress(data)
        if not data:
            return
        try:
            await send_all(self.transport, data)
        except TlsError as error:
            raise LayerError(str(error)) from error

    async def _recv_transport(self) -> bytes:
        if self._secure is None:
            return await self._raw.recv(READ_BYTES)
        try:
            return await self._secure.recv(READ_BYTES)
        except TlsError as error:
            raise LayerError(str(error)) from error
