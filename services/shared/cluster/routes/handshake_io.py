"""Runs the TLS and route handshakes over a socket.

Only TLS and the linger after -ERR have their own timeouts; callers limit the rest with cancel scopes.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Final, TypeAlias, assert_never

import trio
from msgspec import Struct

from services.shared.cluster.certificate_auth import CertificateAuth
from services.shared.cluster.routes.handshake import (
    CheckPassword,
    Established,
    Failed,
    InboundHandshake,
    OutboundHandshake,
    StartCompression,
)
from services.shared.config.options.compression import DEFAULT_RTT_THRESHOLDS_NS
from services.shared.config.urls.host_port import is_ip_address
from services.shared.identity.certificates import parse_certificate
from services.shared.identity.errors import CertificateError
from services.shared.net.layered_stream import LayeredStream
from services.shared.net.tls import TlsClient, TlsHandshakeError, TlsServer, TlsSession
from services.shared.net.tls_checks import NO_CHECKS, HandshakeChecks
from services.shared.telemetry.log import Logger

HANDSHAKE_TIMEOUT_S: Final = 2.0

LINGER_S: Final = 0.2
"""Time allowed for a rejected peer to read the -ERR."""

HandshakeResult: TypeAlias = "Established | Failed | str"
"""A handshake outcome, or an error message if the connection was lost."""


class RouteLayers(Struct, frozen=True, kw_only=True):
    """TLS and compression settings for routes. `server` and `client` are None without TLS.

    `tls_name` is the hostname to verify when dialing an IP address. `cert_auth`, if set, replaces password
    authentication.
    """

    rtt_thresholds_ns: tuple[int, ...] = DEFAULT_RTT_THRESHOLDS_NS
    server: TlsServer | None = None
    client: TlsClient | None = None
    tls_timeout_s: float = 0.0
    cert_auth: CertificateAuth | None = None
    tls_name: str = ""
    checks: HandshakeChecks = NO_CHECKS

    @property
    def uses_tls(self) -> bool:
        return self.server is not None

    def accept(self) -> TlsSession | None:
        """Create the TLS session for an inbound connection."""
        return None if self.server is None else self.server.accept()

    def authorize_certificate(self, session: TlsSession | None) -> bool | None:
        """Return whether the peer's certificate is authorized, or None if certificate authentication is off."""
        if self.cert_auth is None:
            return None
        der = session.peer_certificate_der if session is not None else None
        try:
            return der is not None and self.cert_auth.authorizes(parse_certificate(der))
        except CertificateError:
            return False

    def dial(self, host: str) -> TlsSession | None:
        """Create the TLS session for an outbound connection."""
        if self.client is None:
            return None
        # Gossip carries IP addresses, which certificates rarely include.
        return self.client.dial(self.tls_name if self.tls_name and is_ip_address(host) else host)

    async def secure(self, stream: LayeredStream, session: TlsSession | None, *, label: str) -> str:
        """Run the handshake of a session from `accept` or `dial`. Return an error message that names `label`, or ""."""
        if session is None:
            return ""
        server = None if session.is_client else self.server
        try:
            with trio.move_on_after(self.tls_timeout_s) as limit:
                if server is not None:
                    await self.checks.before_accept(server)
                await stream.start_tls(session)
            if limit.cancelled_caught:
                raise TlsHandshakeError("i/o timeout")
            await self.checks.after_handshake(session, accepted_by=server)
        except TlsHandshakeError as error:
            return f"TLS {label} handshake error: {error.reason}"
        return ""


async def start_tls(stream: LayeredStream, session: TlsSession | None, layers: RouteLayers) -> str:
    """Run the TLS handshake if configured. Return an error message, or an empty string on success."""
    return await layers.secure(stream, session, label="route")


async def run_handshake(
    stream: LayeredStream, handshake: InboundHandshake | OutboundHandshake, layers: RouteLayers
) -> HandshakeResult:
    try:
        while True:
            await _send_output(stream, handshake)
            data = await stream.recv()
            if not data:
                return "the peer closed the connection"
            step = handshake.receive(data)
            while isinstance(step, StartCompression | CheckPassword):
                await _send_output(stream, handshake)
                match step:
                    case StartCompression():
                        data = stream.start_compression(step.mode, layers.rtt_thresholds_ns, step.received)
                        await stream.send(step.info_line)
                        step = handshake.receive(data)
                    case CheckPassword():
                        assert isinstance(handshake, InboundHandshake), "only inbound handshakes check passwords"
                        step = handshake.on_password_checked(await run_password_check(step))
                    case _:
                        assert_never(step)
            if step is not None:
                await _send_output(stream, handshake)
                return step
    except OSError as error:
        return format_socket_error(error)


async def run_password_check(check: CheckPassword) -> bool:
    """Run a bcrypt check in a worker thread."""
    from services.shared.identity.passwords import matches_bcrypt

    return await trio.to_thread.run_sync(
        partial(matches_bcrypt, stored=check.hash, provided=check.password), abandon_on_cancel=True
    )


async def reject_peer(stream: LayeredStream, failed: Failed, address: str, log: Logger) -> None:
    """Log a failed handshake and send its -ERR, if any."""
    rejection = failed.rejection
    quiet = rejection.self_route or rejection.duplicate_of
    (log.debug if quiet else log.error)(f"{address} - {failed.text}")
    if rejection.text:
        await send_error(stream, rejection.text)


async def send_error(stream: LayeredStream, text: str) -> None:
    """Send -ERR and briefly wait for the peer to close."""
    try:
        with trio.move_on_after(LINGER_S):
            await stream.send(f"-ERR '{text}'\r\n".encode())
            await stream.send_eof()
            # Drain input: closing with unread data resets the connection, and the peer could lose the -ERR.
            while await stream.recv():
                pass
    except OSError:
        pass  # The peer has already disconnected.


async def _send_output(stream: LayeredStream, handshake: InboundHandshake | OutboundHandshake) -> None:
    data, handshake.output = handshake.output, b""
    await stream.send(data)


def format_socket_error(error: OSError) -> str:
    """Return the OS error message for a failed connection."""
    cause: BaseException | None = error.__cause__
    if isinstance(cause, ExceptionGroup):
        # There is one exception per address of the host.
        cause = cause.exceptions[-1]
    if not isinstance(cause, OSError):
        cause = error
    # Negative codes come from getaddrinfo and are not errno values.
    number = cause.errno or 0
    text = os.strerror(number) if number > 0 else cause.strerror or str(cause)
    return f"connect: {text[:1].lower()}{text[1:]}" if isinstance(cause, ConnectionRefusedError) else text
