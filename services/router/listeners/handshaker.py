"""TLS, PROXY protocol and WebSocket handshakes for accepted connections.

Each connection gets a task, bounded by timeouts, that either hands it over to the engine or closes it.
"""

from __future__ import annotations

import os
import socket
import time
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import ConnectionType, ListenerKind
from natsfleet.router.connections.info import NONCE_ENTROPY_BYTES
from natsfleet.router.connections.metadata import PendingClient, as_visitor
from natsfleet.router.listeners.client_setup import ClientSetup
from natsfleet.router.listeners.proxy_handshake import receive_proxy_header
from natsfleet.router.listeners.proxy_protocol import ProxyHeaderError
from natsfleet.router.listeners.tls_handshake import (
    HandshakeFailed,
    Plaintext,
    TlsEstablished,
    TlsListenerConfig,
    negotiate_tls,
)
from natsfleet.router.websocket.upgrade import (
    NeedMore,
    UpgradeAccepted,
    UpgradeKind,
    UpgradeMachine,
    UpgradeRejected,
    UpgradeRules,
)
from natsfleet.shared.engine.handover import WsOptions
from natsfleet.shared.engine.layers import LEAF_MESSAGE_BYTES_MAX
from natsfleet.shared.engine.native import TlsError, TlsSession
from natsfleet.shared.identity.errors import CertificateError
from natsfleet.shared.net.handshake_socket import HandshakeSocket
from natsfleet.shared.net.tls import UNPINNED_TEXT, SecureStream, matches_pins, send_all
from natsfleet.shared.role_link.console import Visitor, is_in, is_loopback
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.close_reasons import CloseReason

READ_BYTES: Final = 4096
DEFAULT_TIMEOUT_S: Final = 10.0
"""Used when `handshake_timeout` is not set, so that idle connections cannot stay open indefinitely."""
BROWSER_FRAME_BYTES: Final = 4096
"""Maximum size of a frame sent to a browser."""


async def upgrade(
    connection: socket.socket, rules: UpgradeRules, *, tls: TlsSession | None, received: bytes
) -> UpgradeAccepted | str:
    """Run the upgrade and return its result or an error message. Raise OSError if the connection fails.

    `received` is input that has been read already.
    """
    machine, raw = UpgradeMachine(rules), HandshakeSocket(connection)
    stream = raw if tls is None else SecureStream(raw, tls)
    with raw.time_limit(rules.options.handshake_timeout_ns / 1e9 or DEFAULT_TIMEOUT_S):
        while True:
            data, received = received or await stream.recv(READ_BYTES), b""
            if not data:
                return "closed before the upgrade"
            match machine.receive(data):
                case NeedMore():
                    continue
                case UpgradeRejected(response=response, reason=reason):
                    await send_all(stream, response)
                    return reason
                case UpgradeAccepted() as accepted:
                    await send_all(stream, accepted.response)
                    return accepted
    return "timed out waiting for the upgrade request"


class ListenerConfig(Struct, frozen=True, kw_only=True):
    """A listener's handshake settings. `upgrade` is set for WebSocket; `proxied` enables the PROXY protocol."""

    listener: ListenerKind
    tls: TlsListenerConfig | None
    upgrade: UpgradeRules | None
    max_payload_bytes: int
    proxied: bool = False
    trusted_proxies: tuple[str, ...] = ()
    """The networks whose `X-Forwarded-For` counts, besides loopback."""


class Handshaker:
    """Runs the handshakes for one listener. A reload affects only later connections."""

    __slots__ = ("_log", "_setup", "config")

    def __init__(self, *, config: ListenerConfig, setup: ClientSetup, log: Logger) -> None:
        self.config = config
        self._setup = setup
        self._log = log

    def for_console(self) -> Handshaker:
        """Return a handshaker with the same TLS settings that expects no PROXY header."""
        tls = self.config.tls and replace(self.config.tls, mode=replace(self.config.tls.mode, proxied=False))
        return Handshaker(config=replace(self.config, tls=tls, proxied=False), setup=self._setup, log=self._log)

    async def handle_connection(
        self, connection: socket.socket, ip: str, port: int, visitor: Visitor | None = None
    ) -> None:
        """Run the handshakes, then hand the connection over to the engine or close it. The console gives a `visitor`."""
        with connection, Boundary(self._log, "a client handshake"):
            try:
                if self.config.upgrade is None:
                    await self._handle_client(connection, ip, port, visitor)
                else:
                    await self._handle_websocket(connection, self.config.upgrade, ip, port)
            except (OSError, TlsError) as error:
                self._log.debug(f"{ip}:{port} - Connection lost during handshake: {error}")
            except CertificateError as error:
                self._log.error(f"{ip}:{port} - TLS handshake error: {error}")

    async def _handle_client(self, connection: socket.socket, ip: str, port: int, visitor: Visitor | None) -> None:
        client = self._create_client(ip, port)
        if visitor is not None:
            client = as_visitor(client, visitor)
        # Omit `client_ip`: the real address is unknown until the PROXY header arrives.
        info_line = self._setup.initial_info(replace(client, ip="") if self.config.proxied else client)
        if self.config.tls is None and not self.config.proxied:
            self._setup.hand_over(connection, client, info_line=info_line)
            return
        result = await self._negotiate(connection, client, info_line)
        if result is None:
            return
        if result.source is not None:
            client = replace(client, ip=result.source.ip, port=result.source.port)
        if isinstance(result, Plaintext):
            self._setup.hand_over(connection, client, info_line=b"", received=result.received)
            return
        tls_first = not result.info_sent and client.listener is ListenerKind.CLIENT
        client = replace(self._setup.with_tls(client, result.session), tls_first=tls_first)
        if visitor is not None:
            client = as_visitor(client, visitor)
        if self._log.debug_enabled:
            self._log.debug(f"{client.log_prefix} - TLS handshake complete")
            version, suite = client.tls_version, client.tls_cipher
            self._log.debug(f"{client.log_prefix} - TLS version {version}, cipher suite {suite}")
        unsent_info = b"" if result.info_sent else self._setup.initial_info(client)
        self._setup.hand_over(connection, client, info_line=unsent_info, tls=result.session)

    async def _negotiate(
        self, connection: socket.socket, client: PendingClient, info_line: bytes
    ) -> TlsEstablished | Plaintext | None:
        try:
            if self.config.tls is not None:
                return await self._negotiate_tls(connection, client, info_line)
            header = await receive_proxy_header(HandshakeSocket(connection), info_line=info_line)
        except ProxyHeaderError as error:
            self._log.warn(f"Error reading PROXY protocol header from {client.ip}:{client.port}: {error}")
            self._setup.record_failure(client, CloseReason.PROTOCOL_VIOLATION, now_ns=time.time_ns())
            return None
        return Plaintext(received=header.rest, source=header.source)

    async def _handle_websocket(self, connection: socket.socket, rules: UpgradeRules, ip: str, port: int) -> None:
        client = self._create_client(ip, port)
        result: TlsEstablished | Plaintext | None = Plaintext(received=b"")
        if self.config.tls is not None or self.config.proxied:
            result = await self._negotiate(connection, client, b"")
        if result is None:
            return
        if result.source is not None:
            client = replace(client, ip=result.source.ip, port=result.source.port)
        session = None if isinstance(result, Plaintext) else result.session
        received = result.received if isinstance(result, Plaintext) else b""
        outcome = await upgrade(connection, rules, tls=session, received=received)
        if isinstance(outcome, str):
            self._log.error(f"{client.log_prefix} - websocket handshake error: {outcome}")
            return
        if outcome.kind is UpgradeKind.MQTT:
            client = replace(client, listener=ListenerKind.MQTT, connection_type=ConnectionType.MQTT_WS)
        if session is not None:
            client = self._setup.with_tls(client, session)
        peer_ip = client.ip.removeprefix("::ffff:")
        if outcome.client_ip and (is_loopback(peer_ip) or is_in(peer_ip, self.config.trusted_proxies)):
            client = replace(client, ip=outcome.client_ip, socket_ip=client.ip)
        client = replace(client, cookies=outcome.cookies)
        websocket = _websocket_layer(outcome, max_payload_bytes=self.config.max_payload_bytes)
        if outcome.kind is UpgradeKind.LEAFNODE:
            # Lazy import: only needed for leafnodes over WebSocket.
            from natsfleet.shared.net.layered_stream import LayeredStream

            stream = LayeredStream(trio.socket.from_stdlib_socket(connection), tls=session)
            await self._setup.hand_over_leaf(stream, client, websocket)
            return
        info_line = self._setup.initial_info(client)
        self._setup.hand_over(connection, client, info_line=info_line, tls=session, websocket=websocket)

    def _create_client(self, ip: str, port: int) -> PendingClient:
        return self._setup.create_client(
            self.config.listener, ip, port, entropy=os.urandom(NONCE_ENTROPY_BYTES), now_ns=time.time_ns()
        )

    async def _negotiate_tls(
        self, connection: socket.socket, client: PendingClient, info_line: bytes
    ) -> TlsEstablished | Plaintext | None:
        assert self.config.tls is not None

        def on_start() -> None:
            if client.listener is ListenerKind.CLIENT:
                self._log.debug(f"{client.log_prefix} - Starting TLS client connection handshake")

        tls = self.config.tls if self.config.upgrade is None else self.config.tls.for_slow_links(connection)
        result = await negotiate_tls(connection, tls, info_line=info_line, now_ns=time.monotonic_ns, on_start=on_start)
        pins = self._setup.pinned_certs.get(client.listener, ())
        if isinstance(result, TlsEstablished) and not matches_pins(result.session.peer_certificate_der, pins):
            result = HandshakeFailed(reason=CloseReason.TLS_HANDSHAKE_FAILURE, text=UNPINNED_TEXT, level="ERR")
        if isinstance(result, HandshakeFailed):
            if result.text:
                write = self._log.error if result.level == "ERR" else self._log.debug
                write(f"{client.log_prefix} - {result.text}")
            if not result.is_probe:
                self._setup.on_refused(result.reason, f"{client.log_prefix} - {result.text or result.reason.text}")
            if client.listener is not ListenerKind.WEBSOCKET:
                self._setup.record_failure(client, result.reason, now_ns=time.time_ns(), is_harm=False)
            return None
        return result


def _websocket_layer(accepted: UpgradeAccepted, *, max_payload_bytes: int) -> WsOptions:
    return WsOptions(
        compress=accepted.compress,
        masked_input=not accepted.no_masking,
        binary_only=accepted.kind is UpgradeKind.MQTT,
        frame_bytes_max=BROWSER_FRAME_BYTES if accepted.browser else None,
        fragment_compressed=accepted.fragment_compressed,
        message_bytes_max=LEAF_MESSAGE_BYTES_MAX if accepted.kind is UpgradeKind.LEAFNODE else max_payload_bytes,
    )
