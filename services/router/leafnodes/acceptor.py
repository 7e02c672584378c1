"""Handshake for inbound leafnode connections: INFO, TLS and compression.

Each connection gets a task bounded by the auth timeout. It is then handed over to the engine regardless of what it has
sent, so protocol errors and auth timeouts are handled in one place.
"""

from __future__ import annotations

import math
import os
import socket
import time
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.connections.info import NONCE_ENTROPY_BYTES, encode_nonce
from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.router.leafnodes.protocol import LINE_BYTES_MAX, parse_hub_info
from natsfleet.router.leafnodes.registry import TransportInfo, describe_tls
from natsfleet.router.listeners.tls_handshake import HandshakeFailed, Plaintext, TlsListenerConfig, negotiate_tls
from natsfleet.shared.cluster.compression import NOT_SUPPORTED, OFF, UnknownCompressionError, negotiate_mode
from natsfleet.shared.cluster.routes.protocol import MalformedLineError
from natsfleet.shared.config.options.cluster import CompressionOptions
from natsfleet.shared.engine.handover import Admission
from natsfleet.shared.engine.native import ForwardingEngine, TlsSession
from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.errors import CertificateError
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason

_COMPRESSION_DISABLED: Final = ("", OFF, NOT_SUPPORTED)


class LeafListenerConfig(Struct, frozen=True, kw_only=True):
    """TLS and compression settings of the leafnode listener."""

    tls: TlsListenerConfig | None
    compression: CompressionOptions


class LeafAcceptor:
    """Runs inbound leafnode handshakes. A reload affects only later connections."""

    __slots__ = ("_connect_handler", "_engine", "_log", "config")

    def __init__(
        self, *, config: LeafListenerConfig, connect_handler: LeafConnectHandler, engine: ForwardingEngine, log: Logger
    ) -> None:
        self.config = config
        self._connect_handler = connect_handler
        self._engine = engine
        self._log = log

    async def handle_connection(self, connection: socket.socket, ip: str, port: int) -> None:
        """Run the handshake, then hand the connection over to the engine or close it."""
        with connection:
            mode = self.config.compression.mode
            info_line, handover = self._register(ip, port, transport=TransportInfo(), compression=mode)
            tls, session, info_sent = self.config.tls, None, False
            try:
                if tls is not None:
                    result = await negotiate_tls(
                        connection,
                        tls.for_slow_links(connection),
                        info_line=info_line,
                        now_ns=time.monotonic_ns,
                        on_start=lambda: self._log_debug(handover.cid, "Starting TLS leafnode server handshake"),
                    )
                    if isinstance(result, HandshakeFailed):
                        self._connect_handler.on_handshake_failed(
                            handover.cid, result.reason, result.text.replace("TLS", "TLS leafnode", 1)
                        )
                        return
                    assert not isinstance(result, Plaintext), "TLS is never optional for leafnodes"
                    session, info_sent = result.session, result.info_sent
                    self._on_tls_established(handover.cid, session)
                stream = LayeredStream(trio.socket.from_stdlib_socket(connection), tls=session)
                await self._finish_handshake(
                    stream, handover, info_line=b"" if info_sent else info_line, compression=mode
                )
            except OSError as error:
                self._connect_handler.on_handshake_failed(handover.cid, CloseReason.READ_ERROR, str(error))
            except Exception as error:
                self._abort(handover.cid, error)

    async def handle_websocket(self, stream: LayeredStream, ip: str, port: int, *, ws_compressed: bool) -> None:
        """Run the handshake on an upgraded WebSocket. S2 is not offered if `ws_compressed`."""
        mode = "" if ws_compressed else self.config.compression.mode
        info_line, handover = self._register(ip, port, transport=TransportInfo(websocket=True), compression=mode)
        if stream.tls is not None:
            self._on_tls_established(handover.cid, stream.tls)
        try:
            await self._finish_handshake(stream, handover, info_line=info_line, compression=mode)
        except OSError as error:
            self._connect_handler.on_handshake_failed(handover.cid, CloseReason.READ_ERROR, str(error))
        except Exception as error:
            self._abort(handover.cid, error)

    def _abort(self, cid: int, error: Exception) -> None:
        report_internal_error(self._log, "a leafnode handshake", error)
        self._connect_handler.on_handshake_failed(cid, CloseReason.INTERNAL_ERROR, "")

    def _register(self, ip: str, port: int, *, transport: TransportInfo, compression: str) -> tuple[bytes, Admission]:
        nonce = encode_nonce(os.urandom(NONCE_ENTROPY_BYTES))
        return self._connect_handler.register(
            ip, port, nonce=nonce, now_ns=time.time_ns(), transport=transport, compression=compression
        )

    def _on_tls_established(self, cid: int, session: TlsSession) -> None:
        version, suite = tls_details = describe_tls(session)
        der, certificate = session.peer_certificate_der, self._certificate(cid, session)
        self._connect_handler.on_tls_established(cid, tls_details, der=der, certificate=certificate)
        self._log_debug(cid, f"TLS version {version}, cipher suite {suite}")

    def _log_debug(self, cid: int, text: str) -> None:
        pending = self._connect_handler.find_pending(cid)
        if pending is not None:
            self._log.debug(f"{pending.log_prefix} - {text}")

    def _certificate(self, cid: int, session: TlsSession) -> PeerCertificate | None:
        der = session.peer_certificate_der
        if der is None or not self._connect_handler.directory.listeners[ListenerKind.LEAF].map_certificates:
            return None
        # Lazy import: the X.509 library is large and rarely needed.
        from natsfleet.shared.identity.certificates import parse_certificate

        try:
            return parse_certificate(der)
        except CertificateError as error:
            self._log_debug(cid, f"Failed to parse peer certificate: {error}")
            return None

    async def _finish_handshake(
        self, stream: LayeredStream, handover: Admission, *, info_line: bytes, compression: str
    ) -> None:
        """Send INFO, negotiate compression if enabled, and hand the connection over to the engine."""
        timeout_s = (handover.auth_timeout_ns or 0) / 1e9 or math.inf
        buffer = bytearray()  # input that must be passed to the engine, also after a timeout
        with stream.step_limit(timeout_s) as limit:
            await stream.send(info_line)
            if compression not in _COMPRESSION_DISABLED:
                await self._negotiate_compression(stream, buffer, handover.cid, local=compression)
            if stream.compression:  # CONNECT is a step of its own then.
                limit.restart(stream.step_timeout_s(timeout_s))
        if self._connect_handler.find_pending(handover.cid) is None:
            return
        fd, layers = stream.detach(bytes(buffer))
        remaining_ns = max(1, round(limit.left_s * 1e9)) if handover.auth_timeout_ns else 0
        self._engine.adopt(
            fd,
            replace(handover, auth_timeout_ns=remaining_ns),
            received=layers.received,
            tls=layers.tls,
            framing=layers.framing,
            s2=layers.s2,
        )

    async def _negotiate_compression(self, stream: LayeredStream, buffer: bytearray, cid: int, *, local: str) -> None:
        """Enable S2 if the leafnode requests it before CONNECT. Leave any other input for the engine."""
        while b"\n" not in buffer:
            data = await stream.recv()
            if not data or len(buffer) > LINE_BYTES_MAX:
                return
            buffer += data
        line, _, rest = bytes(buffer).partition(b"\n")
        verb, _, argument = line.partition(b" ")
        if verb.upper() != b"INFO":
            return
        try:
            mode = negotiate_mode(local, parse_hub_info(argument.strip()).compression)
        except (MalformedLineError, UnknownCompressionError) as error:
            self._log_debug(cid, f"Error processing leafnode INFO: {error}")
            return
        buffer[:] = rest
        if mode:
            buffer[:] = stream.start_compression(mode, self.config.compression.rtt_thresholds_ns, rest)
            await stream.send(self._connect_handler.initial_info(cid, compression=mode))
