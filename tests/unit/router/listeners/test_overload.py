"""Handshakes on a router that is behind with its key exchanges and password checks."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from natsfleet.router.listeners.config import compile_leafnode_tls
from natsfleet.router.listeners.tls_handshake import HandshakeResult, TlsEstablished, TlsListenerConfig, negotiate_tls
from natsfleet.router.listeners.tls_mode import TLS_FIRST
from natsfleet.shared.cluster.links import handshake_io
from natsfleet.shared.cluster.links.handshake import CheckPassword
from natsfleet.shared.cluster.links.tls import LinkTls
from natsfleet.shared.config.options.tls import TlsCertificate, TlsOptions
from natsfleet.shared.net.handshake_batches import HandshakeBatches
from natsfleet.shared.net.layered_stream import LayeredStream
from natsfleet.shared.net.tls import build_tls_server, no_checks
from tests.kit.certificates import CertificateAuthority
from tests.kit.tls_peer import TlsPeer

TIMEOUT_S = 2


@pytest.fixture(scope="module")
def options(authority: CertificateAuthority) -> TlsOptions:
    served = authority.issue_server()
    pair = TlsCertificate(cert_file=str(served.cert_file), key_file=str(served.key_file))
    return TlsOptions(certificates=(pair,), handshake_first_delay_ns=0)


@pytest.fixture
def urgencies(monkeypatch: pytest.MonkeyPatch, mock_clock: MockClock) -> list[bool]:
    """Make each key exchange wait longer than the timeout, and record whether it was urgent."""
    recorded = []

    async def run(batches: HandshakeBatches, step: Callable[[], None], *, is_urgent: bool = False) -> None:
        recorded.append(is_urgent)
        mock_clock.jump(10 * TIMEOUT_S)
        await wait_all_tasks_blocked()
        step()

    monkeypatch.setattr(HandshakeBatches, "run", run)
    return recorded


class SlowStream:
    """A client that takes a quarter of the timeout to react to what it receives."""

    def __init__(self, connection: trio.socket.SocketType, clock: MockClock) -> None:
        self._stream, self._clock = trio.SocketStream(connection), clock
        self.send_all = self._stream.send_all

    async def receive_some(self, max_bytes: int) -> bytes:
        data = await self._stream.receive_some(max_bytes)
        self._clock.jump(TIMEOUT_S / 4)
        await wait_all_tasks_blocked()
        return bytes(data)


async def negotiate(connection: socket.socket, config: TlsListenerConfig) -> HandshakeResult:
    connection.setblocking(False)
    return await negotiate_tls(connection, config, info_line=b"", now_ns=lambda: 0, on_start=lambda: None)


@pytest.mark.parametrize("kind", ["client", "leafnode", "route"])
async def test_timeout_does_not_run_during_the_wait_for_a_key_exchange(
    options: TlsOptions, authority: CertificateAuthority, urgencies: list[bool], mock_clock: MockClock, kind: str
) -> None:
    ours, theirs = socket.socketpair()
    server = build_tls_server(options)
    with ours, trio.socket.from_stdlib_socket(theirs) as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(TlsPeer(SlowStream(client, mock_clock), authority.client_context()).handshake)
            if kind == "route":
                stream = LayeredStream(trio.socket.from_stdlib_socket(ours))
                await LinkTls(server=server, timeout_s=TIMEOUT_S).accept(stream)
            else:
                config = TlsListenerConfig(server=server, mode=TLS_FIRST, timeout_ns=TIMEOUT_S * 10**9)
                config = compile_leafnode_tls(options, no_checks) if kind == "leafnode" else config
                assert isinstance(await negotiate(ours, config), TlsEstablished)
    assert urgencies == [kind != "client"]


async def test_no_key_exchange_for_a_client_that_has_hung_up(
    options: TlsOptions, authority: CertificateAuthority
) -> None:
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        authority.client_context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost").do_handshake()
    ours, theirs = socket.socketpair()
    with theirs:
        with ours:
            theirs.sendall(hello.read())
            theirs.shutdown(socket.SHUT_WR)
            await negotiate(ours, compile_leafnode_tls(options, no_checks))
        assert theirs.recv(1) == b""


@pytest.mark.parametrize("has_hung_up", [False, True])
async def test_route_waits_for_its_password_check_unless_it_has_hung_up(
    monkeypatch: pytest.MonkeyPatch, mock_clock: MockClock, has_hung_up: bool
) -> None:
    async def matches(*, on_late: Callable[[], None] = lambda: None, **check: object) -> bool:
        mock_clock.jump(10 * TIMEOUT_S)
        on_late()
        await trio.lowlevel.checkpoint()
        return check["is_urgent"] is True

    monkeypatch.setattr(handshake_io, "password_checks", lambda: Mock(matches=matches))
    handshake = Mock(output=b"", on_password_checked=lambda matched: matched)
    handshake.receive.return_value = CheckPassword(hash="hash", password="password")
    ours, theirs = trio.socket.socketpair()
    with ours, theirs:
        if has_hung_up:
            theirs.close()
        outcome = await handshake_io.run_handshake(LayeredStream(ours), handshake, received=b"CONNECT")
    assert outcome is (None if has_hung_up else True)
