"""Send INFO and run the server-side TLS handshake, in the configured order and with timeouts.

The caller keeps ownership of the socket.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final, TypeAlias, assert_never

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.listeners.proxy_handshake import receive_proxy_header
from natsfleet.router.listeners.proxy_protocol import SourceAddress
from natsfleet.router.listeners.tls_mode import Progress, Step, TlsMode, next_step
from natsfleet.router.listeners.tls_rate_limit import HandshakeRateLimiter
from natsfleet.shared.engine.native import TlsServer, TlsSession
from natsfleet.shared.net.handshake_socket import HandshakeSocket
from natsfleet.shared.net.layered_stream import allowance_s
from natsfleet.shared.net.tls import (
    NO_CHECKS,
    READ_BYTES,
    HandshakeChecks,
    TlsHandshakeError,
    send_all,
    tls_handshake,
)
from natsfleet.shared.telemetry.log import Level
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

TIMEOUT_TEXT: Final = "TLS handshake timeout"


class TlsListenerConfig(Struct, frozen=True, kw_only=True):
    """A listener's TLS settings. `rate` is None unless `connection_rate_limit` is set.

    The handshakes of a listener that `is_urgent` go before those of clients.
    """

    server: TlsServer
    mode: TlsMode
    timeout_ns: int
    rate: HandshakeRateLimiter | None = None
    checks: HandshakeChecks = NO_CHECKS
    pinned_certs: tuple[str, ...] = ()
    is_urgent: bool = False

    def for_slow_links(self, connection: socket.socket) -> TlsListenerConfig:
        """Extend the timeout by the allowance for the round trip, for a connection that may be a leafnode."""
        return replace(self, timeout_ns=self.timeout_ns + round(allowance_s(connection) * 1e9))


class TlsEstablished(Struct, frozen=True, kw_only=True):
    """The handshake succeeded. Unless `info_sent`, the caller must still send INFO over TLS.

    `source` is the client address from the PROXY header, if any.
    """

    session: TlsSession
    info_sent: bool
    source: SourceAddress | None = None


class Plaintext(Struct, frozen=True, kw_only=True):
    """The client continues without TLS. `received` holds the bytes read after INFO was sent."""

    received: bytes
    source: SourceAddress | None = None


class HandshakeFailed(Struct, frozen=True, kw_only=True):
    """The caller must close the connection and log `text`, which is empty for failures reported in aggregate."""

    reason: CloseReason
    text: str
    level: Level
    is_probe: bool = False
    """The peer never began a handshake, like a load balancer that checks the port."""


HandshakeResult: TypeAlias = TlsEstablished | Plaintext | HandshakeFailed


async def negotiate_tls(
    connection: socket.socket,
    config: TlsListenerConfig,
    *,
    info_line: bytes,
    now_ns: Callable[[], int],
    on_start: Callable[[], None],
) -> HandshakeResult:
    """Run the INFO and TLS exchange on a new connection.

    `now_ns` is the rate limiter's clock. `on_start` is called when the handshake starts. Socket errors are returned as
    `HandshakeFailed`, except while reading a PROXY header, when OSError and ProxyHeaderError propagate.
    """
    stream = HandshakeSocket(connection)
    timeout_s = config.timeout_ns / 1e9
    progress, source = Progress(), None
    while True:
        match next_step(config.mode, progress):
            case Step.SEND_INFO:
                if not await _try_send(stream, info_line, timeout_s=timeout_s):
                    return _failure("EOF")
                progress = replace(progress, info_sent=True)
            case Step.AWAIT_CLIENT_HELLO:
                received = await _receive_first_bytes(stream, timeout_s=(config.mode.handshake_first_ns or 0) / 1e9)
                progress = replace(progress, waited_for_hello=True, received=received)
            case Step.AWAIT_CHOICE:
                received = await _receive_first_bytes(stream, timeout_s=timeout_s)
                progress = replace(progress, waited_for_choice=True, received=received)
            case Step.READ_PROXY_HEADER:
                header = await receive_proxy_header(stream, received=progress.received)
                # The proxy sends its header at once, so that says nothing about the client.
                progress = replace(progress, proxy_header_read=True, waited_for_hello=False, received=header.rest)
                source = header.source
            case Step.PLAINTEXT:
                return Plaintext(received=progress.received, source=source)
            case Step.HANDSHAKE:
                if config.rate is not None and not config.rate.allow(now_ns=now_ns()):
                    return await _reject_throttled(stream, timeout_s=timeout_s)
                on_start()
                result = await _run_handshake(stream, config, progress)
                return replace(result, source=source) if isinstance(result, TlsEstablished) else result
            case unreachable:
                assert_never(unreachable)


async def _try_send(stream: HandshakeSocket, data: bytes, *, timeout_s: float) -> bool:
    try:
        if not (data := data[stream.send_nowait(data) :]):
            return True
        with stream.time_limit(timeout_s) as limit:
            await send_all(stream, data)
    except OSError:
        return False
    return not limit.scope.cancelled_caught


async def _receive_first_bytes(stream: HandshakeSocket, *, timeout_s: float) -> bytes:
    """Return the first bytes received, or empty bytes on timeout or disconnect. The next read detects a disconnect."""
    try:
        with stream.time_limit(timeout_s):
            return await stream.recv(READ_BYTES)
    except OSError:
        pass
    return b""


async def _run_handshake(stream: HandshakeSocket, config: TlsListenerConfig, progress: Progress) -> HandshakeResult:
    session, timeout_s = config.server.accept(), config.timeout_ns / 1e9
    try:
        with trio.move_on_after(timeout_s) as timeout:
            await config.checks.before_accept(config.server)
        if not timeout.cancelled_caught:
            with stream.time_limit(timeout_s) as limit:
                timeout = limit.scope
                await tls_handshake(
                    stream, session, progress.received, is_urgent=config.is_urgent, has_hung_up=stream.has_hung_up
                )
        if not timeout.cancelled_caught:
            await config.checks.after_handshake(session, accepted_by=config.server)
    except TlsHandshakeError as error:
        return HandshakeFailed(
            reason=CloseReason.TLS_HANDSHAKE_FAILURE,
            text=str(error),
            level="ERR" if error.notable else "DBG",
            is_probe=not error.notable or (error.is_disconnect and not session.version),
        )
    if timeout.cancelled_caught:
        return HandshakeFailed(
            reason=CloseReason.TLS_HANDSHAKE_FAILURE, text=TIMEOUT_TEXT, level="DBG", is_probe=not session.version
        )
    return TlsEstablished(session=session, info_sent=progress.info_sent)


async def _reject_throttled(stream: HandshakeSocket, *, timeout_s: float) -> HandshakeFailed:
    await _try_send(stream, f"-ERR '{errors.CONNECTION_THROTTLING_IS_ACTIVE}'\r\n".encode(), timeout_s=timeout_s)
    return HandshakeFailed(reason=CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED, text="", level="DBG")


def _failure(reason: str) -> HandshakeFailed:
    return HandshakeFailed(
        reason=CloseReason.TLS_HANDSHAKE_FAILURE, text=str(TlsHandshakeError(reason)), level="ERR", is_probe=True
    )
