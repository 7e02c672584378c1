"""End-to-end TLS and WebSocket connections to an in-process router."""

from __future__ import annotations

import json
import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from natsfleet.router.listeners.signed_logins import SignedLogins
from natsfleet.router.server import Router
from natsfleet.router.startup import ENTROPY_BYTES, build_core
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsCertificate, TlsOptions
from natsfleet.shared.process.control import create_logger
from natsfleet.shared.process.role_plan import NATS_LISTENER, WEBSOCKET_LISTENER, Identity, RolePlan
from tests.kit.certificates import CertificateAuthority
from tests.kit.eventually import eventually
from tests.kit.tls_peer import TlsPeer

DEADLINE_S = 10
IDENTITY = Identity(server_id="N" + "A" * 55, server_name="test", xkey="X" + "A" * 55)


def tls_options(authority: CertificateAuthority, **fields: Any) -> TlsOptions:
    served = authority.issue_server()
    pair = TlsCertificate(cert_file=str(served.cert_file), key_file=str(served.key_file))
    return TlsOptions(certificates=(pair,), ca_file=str(authority.ca_file), **fields)


class RunningRouter:
    """A running router with its listener ports and captured log."""

    def __init__(self, options: Options, nursery: trio.Nursery) -> None:
        self._logged, self._log_reader = trio.open_memory_channel[tuple[str, str]](100)
        self.ports: dict[str, int] = {}
        sockets = {}
        for name in (NATS_LISTENER, *([WEBSOCKET_LISTENER] if options.websocket else [])):
            listener = socket.create_server(("127.0.0.1", 0))
            listener.setblocking(False)
            self.ports[name] = listener.getsockname()[1]
            sockets[name] = listener.detach()
        plan = RolePlan(
            role="router",
            options=options,
            identity=IDENTITY,
            sockets=sockets,
            ports=self.ports,
            node_pid=os.getpid(),
            started_ns=0,
        )
        self.core = build_core(plan, create_logger(plan, None), entropy=os.urandom(ENTROPY_BYTES))
        self.router = Router(plan, None, self.core, nursery)
        self.core.log._emit = lambda level, text, about: self._logged.send_nowait((level, text))

    async def next_log(self) -> tuple[str, str]:
        """Return the next (level, message) log entry."""
        return await self._log_reader.receive()

    async def reload(self, options: Options) -> None:
        await self.router.reload(options, loaded_ns=1)

    async def stream(self, name: str = NATS_LISTENER) -> trio.SocketStream:
        return await trio.open_tcp_stream("127.0.0.1", self.ports[name])


@asynccontextmanager
async def running(options: Options) -> AsyncIterator[RunningRouter]:
    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            router = RunningRouter(options, nursery)
            await router.router.run()
            await trio.testing.wait_all_tasks_blocked()
            yield router
            nursery.cancel_scope.cancel()
    router.core.engine.stop()


class Lines:
    """Reads lines from an async receive function."""

    def __init__(self, receive: Any) -> None:
        self._receive = receive
        self._buffer = b""

    async def next(self) -> bytes:
        while b"\r\n" not in self._buffer:
            data = await self._receive()
            if not data:
                raise EOFError(self._buffer)
            self._buffer += data
        line, self._buffer = self._buffer.split(b"\r\n", 1)
        return line

    async def info(self) -> dict[str, Any]:
        line = await self.next()
        assert line.startswith(b"INFO "), line
        fields: dict[str, Any] = json.loads(line[5:])
        return fields


async def start_tls(stream: trio.SocketStream, context: ssl.SSLContext) -> tuple[TlsPeer, Lines]:
    peer = TlsPeer(stream, context)
    await peer.handshake()
    return peer, Lines(peer.receive)


async def read_plaintext_info(stream: trio.SocketStream) -> dict[str, Any]:
    """Read INFO one byte at a time to avoid consuming TLS data."""
    return await Lines(lambda: stream.receive_some(1)).info()


async def exchange(peer: TlsPeer, lines: Lines, *, size: int) -> None:
    """Round-trip a message through the engine."""
    body = os.urandom(size // 2).hex().encode()
    await peer.send(b'CONNECT {"verbose":false}\r\nSUB there 7\r\nPUB there %d\r\n%s\r\nPING\r\n' % (len(body), body))
    assert await lines.next() == b"MSG there 7 %d" % len(body)
    assert await lines.next() == body
    assert await lines.next() == b"PONG"


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_message_round_trip_over_tls(authority: CertificateAuthority, version: ssl.TLSVersion) -> None:
    async with running(Options(tls=tls_options(authority))) as router:
        for size in (16, 60_000, 900_000):
            stream = await router.stream()
            info = await read_plaintext_info(stream)
            assert info["tls_required"] is True and "tls_verify" not in info
            peer, lines = await start_tls(stream, authority.client_context(max_version=version))
            await exchange(peer, lines, size=size)
            await stream.aclose()


async def test_handshake_first_gets_info_inside_tls(authority: CertificateAuthority) -> None:
    async with running(Options(tls=tls_options(authority, handshake_first_delay_ns=0))) as router:
        peer, lines = await start_tls(await router.stream(), authority.client_context())
        assert (await lines.info())["tls_required"] is True
        await exchange(peer, lines, size=1000)


async def test_plaintext_and_tls_clients_share_a_port(authority: CertificateAuthority) -> None:
    async with running(Options(tls=tls_options(authority), allow_non_tls=True)) as router:
        stream = await router.stream()
        assert (await read_plaintext_info(stream))["tls_available"] is True
        await stream.send_all(b'CONNECT {"verbose":false}\r\nPING\r\n')
        assert await Lines(stream.receive_some).next() == b"PONG"
        stream = await router.stream()
        await read_plaintext_info(stream)
        peer, lines = await start_tls(stream, authority.client_context())
        await exchange(peer, lines, size=1000)


async def test_missing_client_certificate_is_logged(authority: CertificateAuthority) -> None:
    async with running(Options(tls=tls_options(authority, verify=True))) as router:
        stream = await router.stream()
        assert (await read_plaintext_info(stream))["tls_verify"] is True
        with pytest.raises(ssl.SSLError):
            _, lines = await start_tls(stream, authority.client_context())
            await lines.next()
        level, text = await router.next_log()
        assert level == "ERR"
        assert text.endswith(" - TLS handshake error: tls: client didn't provide a certificate")
        certified = authority.issue("listener-client", subject=(("CN", "client"),))
        stream = await router.stream()
        await read_plaintext_info(stream)
        peer, lines = await start_tls(stream, authority.client_context(certified))
        await exchange(peer, lines, size=1000)


async def test_close_sends_close_notify(authority: CertificateAuthority) -> None:
    async with running(Options(tls=tls_options(authority))) as router:
        stream = await router.stream()
        await read_plaintext_info(stream)
        peer, lines = await start_tls(stream, authority.client_context())
        await peer.send(b'CONNECT {"verbose":false}\r\nNONSENSE\r\n')
        assert await lines.next() == b"-ERR 'Unknown Protocol Operation'"
        assert await peer.receive() == b"", "expected a clean close_notify"


async def wait_for_info(router: RunningRouter, *, tls_required: bool) -> trio.SocketStream:
    """Reconnect until INFO has the expected `tls_required`, since a reload takes time to apply."""

    async def try_connect() -> trio.SocketStream | None:
        stream = await router.stream()
        if (await read_plaintext_info(stream)).get("tls_required", False) is tls_required:
            return stream
        await stream.aclose()
        return None

    stream = await eventually(try_connect, what=f"an INFO with tls_required: {tls_required}")
    assert stream is not None
    return stream


async def test_reload_switches_tls_on_and_off(authority: CertificateAuthority) -> None:
    plain = Options()
    async with running(plain) as router:
        assert "tls_required" not in await read_plaintext_info(await router.stream())
        for _ in range(2):
            await router.reload(replace(plain, tls=tls_options(authority)))
            stream = await wait_for_info(router, tls_required=True)
            peer, lines = await start_tls(stream, authority.client_context())
            await exchange(peer, lines, size=100)
            await router.reload(plain)
            await wait_for_info(router, tls_required=False)
            await peer.send(b"PING\r\n")
            assert await lines.next() == b"PONG", "existing connections must survive the reload"


async def test_failed_reload_keeps_current_certificates(authority: CertificateAuthority) -> None:
    options = Options(tls=tls_options(authority))
    assert options.tls is not None
    missing_files = replace(
        options, tls=replace(options.tls, certificates=(TlsCertificate(cert_file="/x", key_file="/x"),))
    )
    async with running(options) as router:
        await router.reload(missing_files)
        assert "open /x: no such file or directory" in (await router.next_log())[1]
        stream = await router.stream()
        await read_plaintext_info(stream)
        peer, lines = await start_tls(stream, authority.client_context())
        await exchange(peer, lines, size=100)


async def test_websocket_runs_over_tls(authority: CertificateAuthority) -> None:
    from tests.kit.websocket_client import Opcode, encode_frame  # type: ignore[attr-defined]

    async with running(Options(websocket=WebsocketOptions(port=1, tls=tls_options(authority)))) as router:
        peer, lines = await start_tls(await router.stream(WEBSOCKET_LISTENER), authority.client_context())
        await peer.send(
            b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        assert await lines.next() == b"HTTP/1.1 101 Switching Protocols"
        while await lines.next():
            pass
        assert b'"tls_required":true' in await lines.next()
        await peer.send(encode_frame(Opcode.BINARY, b'CONNECT {"verbose":false}\r\nPING\r\n'))
        assert (await lines.next()).endswith(b"PONG")


async def test_corrupt_tls_record_closes_only_that_connection(authority: CertificateAuthority) -> None:
    options = Options(tls=tls_options(authority), websocket=WebsocketOptions(port=1, tls=tls_options(authority)))
    async with running(options) as router:
        for name in (NATS_LISTENER, WEBSOCKET_LISTENER):
            stream = await router.stream(name)
            if name == NATS_LISTENER:
                await read_plaintext_info(stream)
            await start_tls(stream, authority.client_context())
            await stream.send_all(b"\x17\x03\x03\x00\x20" + bytes(32))
            with pytest.raises((trio.BrokenResourceError, EOFError)):
                while await stream.receive_some():
                    pass
                raise EOFError
        stream = await router.stream()
        await read_plaintext_info(stream)
        peer, lines = await start_tls(stream, authority.client_context())
        await exchange(peer, lines, size=100)


async def test_only_signed_logins_wait_for_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    waiting: list[object] = []
    monkeypatch.setattr(SignedLogins, "submit", lambda logins, login: waiting.append(login))
    async with running(Options()) as router, await router.stream() as signed, await router.stream() as plain:
        await signed.send_all(b'CONNECT {"nkey":"U","sig":"x","jwt":"x"}\r\n')
        await eventually(lambda: waiting)
        await read_plaintext_info(plain)
        await plain.send_all(b'CONNECT {"verbose":false,"user":"a"}\r\nPING\r\n')
        assert await Lines(plain.receive_some).next() == b"PONG"
        assert len(waiting) == 1
