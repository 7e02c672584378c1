"""Every TLS negotiation mode, over real sockets with clients from the ssl module."""

from __future__ import annotations

import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from natsfleet.router.listeners.tls_handshake import (
    HandshakeFailed,
    HandshakeResult,
    Plaintext,
    TlsEstablished,
    TlsListenerConfig,
    negotiate_tls,
)
from natsfleet.router.listeners.tls_mode import TLS_FIRST, TlsMode
from natsfleet.router.listeners.tls_rate_limit import HandshakeRateLimiter
from natsfleet.shared.config.options.tls import TlsCertificate, TlsOptions
from natsfleet.shared.engine.native import TlsServer
from natsfleet.shared.net.tls import SecureStream, build_tls_server
from natsfleet.shared.wire.close_reasons import CloseReason
from tests.kit.certificates import CertificateAuthority
from tests.kit.tls_peer import TlsPeer

DEADLINE_S = 5
INFO = b'INFO {"tls_required":true}\r\n'
SHORT_NS = 100_000_000
LONG_NS = 4_000_000_000


@pytest.fixture(scope="module")
def server(authority: CertificateAuthority) -> TlsServer:
    served = authority.issue_server()
    pair = TlsCertificate(cert_file=str(served.cert_file), key_file=str(served.key_file))
    return build_tls_server(TlsOptions(certificates=(pair,)))


class HandshakeHarness:
    """The client end of a connection and the server's handshake result."""

    def __init__(self, client: trio.SocketStream, server_socket: trio.socket.SocketType) -> None:
        self.client = client
        self.server_socket = server_socket
        self._done = trio.Event()
        self._outcome: HandshakeResult | None = None
        self.handshakes = 0

    async def run(self, config: TlsListenerConfig) -> None:
        import socket

        raw = socket.socket(fileno=self.server_socket.detach())
        with raw:
            self._outcome = await negotiate_tls(
                raw, config, info_line=INFO, now_ns=time.monotonic_ns, on_start=self._on_start
            )
            self._done.set()
            if isinstance(self._outcome, TlsEstablished):
                await SecureStream(trio.socket.from_stdlib_socket(raw), self._outcome.session).send(b"inside\r\n")

    def _on_start(self) -> None:
        self.handshakes += 1

    async def outcome(self) -> HandshakeResult:
        await self._done.wait()
        assert self._outcome is not None
        return self._outcome

    async def failure(self) -> HandshakeFailed:
        outcome = await self.outcome()
        assert isinstance(outcome, HandshakeFailed)
        return outcome

    async def line(self) -> bytes:
        """Read one plaintext line, or the remaining bytes at EOF."""
        got = b""
        while not got.endswith(b"\r\n"):
            data = await self.client.receive_some(1)
            if not data:
                break
            got += data
        return got


@asynccontextmanager
async def start_handshake(
    server: TlsServer, mode: TlsMode, *, timeout_ns: int = LONG_NS, rate: HandshakeRateLimiter | None = None
) -> AsyncIterator[HandshakeHarness]:
    """Open a connection to a listener in `mode`."""
    client_socket, server_socket = trio.socket.socketpair()
    harness = HandshakeHarness(trio.SocketStream(client_socket), server_socket)
    config = TlsListenerConfig(server=server, mode=mode, timeout_ns=timeout_ns, rate=rate)
    with trio.fail_after(DEADLINE_S), client_socket:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.run, config)
            yield harness


async def assert_tls_established(harness: HandshakeHarness, context: ssl.SSLContext) -> None:
    """Complete the handshake and check that the server's data arrives over TLS."""
    peer = TlsPeer(harness.client, context)
    await peer.handshake()
    assert await peer.receive() == b"inside\r\n"


async def test_plaintext_info_precedes_tls(server: TlsServer, authority: CertificateAuthority) -> None:
    async with start_handshake(server, TlsMode()) as harness:
        assert await harness.line() == INFO
        await assert_tls_established(harness, authority.client_context())
        outcome = await harness.outcome()
        assert isinstance(outcome, TlsEstablished) and outcome.info_sent


async def test_handshake_first_sends_nothing_before_tls(server: TlsServer, authority: CertificateAuthority) -> None:
    async with start_handshake(server, TLS_FIRST) as harness:
        await assert_tls_established(harness, authority.client_context())
        outcome = await harness.outcome()
        assert isinstance(outcome, TlsEstablished) and not outcome.info_sent


async def test_auto_accepts_tls_first_client(server: TlsServer, authority: CertificateAuthority) -> None:
    async with start_handshake(server, TlsMode(handshake_first_ns=LONG_NS)) as harness:
        await assert_tls_established(harness, authority.client_context())
        outcome = await harness.outcome()
        assert isinstance(outcome, TlsEstablished) and not outcome.info_sent


async def test_auto_falls_back_to_info_after_its_delay(server: TlsServer, authority: CertificateAuthority) -> None:
    async with start_handshake(server, TlsMode(handshake_first_ns=SHORT_NS)) as harness:
        start_ns = time.monotonic_ns()
        assert await harness.line() == INFO
        assert time.monotonic_ns() - start_ns >= SHORT_NS * 9 // 10
        await assert_tls_established(harness, authority.client_context())
        outcome = await harness.outcome()
        assert isinstance(outcome, TlsEstablished) and outcome.info_sent


async def test_tls_and_plaintext_share_a_port(server: TlsServer, authority: CertificateAuthority) -> None:
    mode = TlsMode(plaintext_allowed=True)
    async with start_handshake(server, mode) as harness:
        assert await harness.line() == INFO
        await assert_tls_established(harness, authority.client_context())
    async with start_handshake(server, mode) as harness:
        assert await harness.line() == INFO
        await harness.client.send_all(b"CONNECT {}\r\n")
        assert await harness.outcome() == Plaintext(received=b"CONNECT {}\r\n")
    async with start_handshake(server, mode, timeout_ns=SHORT_NS) as harness:
        assert await harness.outcome() == Plaintext(received=b"")


async def test_idle_client_times_out(server: TlsServer) -> None:
    async with start_handshake(server, TlsMode(), timeout_ns=SHORT_NS) as harness:
        failure = await harness.failure()
        assert failure == HandshakeFailed(
            reason=CloseReason.TLS_HANDSHAKE_FAILURE, text="TLS handshake timeout", level="DBG", is_probe=True
        )
        assert await harness.line() == INFO
        assert await harness.line() == b""


async def test_stalled_handshake_times_out(server: TlsServer) -> None:
    async with start_handshake(server, TLS_FIRST, timeout_ns=SHORT_NS) as harness:
        await harness.client.send_all(b"\x16\x03\x01\x01\x00\x01")
        assert (await harness.failure()).text == "TLS handshake timeout"


async def test_plaintext_input_logs_at_debug_level(server: TlsServer) -> None:
    async with start_handshake(server, TlsMode()) as harness:
        await harness.client.send_all(b"CONNECT {}\r\n")
        failure = await harness.failure()
        assert failure.level == "DBG"
        assert failure.text == "TLS handshake error: tls: first record does not look like a TLS handshake"


async def test_certificate_rejected_by_client_logs_error(server: TlsServer) -> None:
    async with start_handshake(server, TLS_FIRST) as harness:
        with pytest.raises(ssl.SSLCertVerificationError):
            await TlsPeer(harness.client, ssl.create_default_context()).handshake()
        failure = await harness.failure()
        assert failure.level == "ERR"
        assert failure.text == "TLS handshake error: remote error: tls: unknown certificate authority"


async def test_disconnect_returns_failure(server: TlsServer) -> None:
    for mode in (TlsMode(), TLS_FIRST, TlsMode(handshake_first_ns=SHORT_NS)):
        async with start_handshake(server, mode) as harness:
            await harness.client.aclose()
            failure = await harness.failure()
            assert failure.text.startswith("TLS handshake error: ")


async def test_rate_limited_handshake_gets_error_and_is_counted(
    server: TlsServer, authority: CertificateAuthority
) -> None:
    rate = HandshakeRateLimiter(1)
    async with start_handshake(server, TlsMode(), rate=rate) as harness:
        assert await harness.line() == INFO
        await assert_tls_established(harness, authority.client_context())
    async with start_handshake(server, TlsMode(), rate=rate) as harness:
        assert await harness.line() == INFO
        assert await harness.line() == b"-ERR 'Connection throttling is active. Please try again later.'\r\n"
        failure = await harness.failure()
        assert failure.reason is CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED
    assert rate.take_rejected() == 1


async def test_plaintext_clients_are_not_rate_limited(server: TlsServer) -> None:
    rate = HandshakeRateLimiter(0)
    async with start_handshake(server, TlsMode(plaintext_allowed=True), rate=rate) as harness:
        await harness.client.send_all(b"PING\r\n")
        assert await harness.outcome() == Plaintext(received=b"PING\r\n")
    assert rate.take_rejected() == 0
