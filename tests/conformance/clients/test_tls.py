"""TLS on the client port: INFO first, handshake first, allow_non_tls and rejections."""

from __future__ import annotations

import os
import signal
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from tests.conftest import Dial, StartServer
from tests.kit.certificates import Certificate, CertificateAuthority
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import Server


@pytest.fixture(scope="module")
def server_certificate(authority: CertificateAuthority) -> Certificate:
    return authority.issue_server()


@pytest.fixture(scope="module")
def client_certificate(authority: CertificateAuthority) -> Certificate:
    return authority.issue("tls-client", subject=(("CN", "client"),))


@pytest.fixture
def tls_server(shared_server: StartServer, server_certificate: Certificate, authority: CertificateAuthority) -> Dial:
    """`tls_server(block_lines, top=...)` starts a server with a `tls` block."""

    def start(block: str = "", *, top: str = "") -> Server:
        return shared_server(f"""
            {top}
            tls {{
              cert_file: "{server_certificate.cert_file}"
              key_file: "{server_certificate.key_file}"
              ca_file: "{authority.ca_file}"
              {block}
            }}""")

    return start


async def read_initial_bytes(server: Server, *, seconds: float) -> bytes:
    """Connect, send nothing, and return the bytes received within `seconds`."""
    client = RawClient(await open_connection(server))
    try:
        return await client.receive_raw(within_s=seconds)
    finally:
        await client.aclose()


@asynccontextmanager
async def paused_until_client_waits(server: Server) -> AsyncIterator[None]:
    """Pause the server until the block waits for a response.

    `handshake_first: auto` allows only 50 ms for the ClientHello, so it must be queued before the server accepts.
    """
    pids = server.descendants()

    async def resume() -> None:
        try:
            await trio.testing.wait_all_tasks_blocked(cushion=0.1)
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(resume)
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield


async def test_plaintext_info_precedes_tls(tls_server: Dial, dial: Dial, authority: CertificateAuthority) -> None:
    c = await dial(tls_server(), tls=authority.client_context())
    assert c.info["tls_required"] is True
    assert "tls_available" not in c.info and "tls_verify" not in c.info
    await c.connect(protocol=1)
    await c.subscribe("tls.first")
    await c.send(b"PUB tls.first 2\r\nhi\r\n")
    await c.expect(b"MSG tls.first 1 2\r\nhi\r\n")


async def test_large_messages_over_tls(tls_server: Dial, dial: Dial, authority: CertificateAuthority) -> None:
    server = tls_server()
    sender, receiver = [await dial(server, tls=authority.client_context()) for _ in range(2)]
    await sender.connect()
    await receiver.connect()
    await receiver.subscribe("tls.large")
    body = bytes(range(256)) * 4000
    for _ in range(4):
        await sender.publish("tls.large", body)
    for _ in range(4):
        assert (await receiver.expect_message()).payload == body


@pytest.mark.parametrize("maximum", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_supported_tls_versions(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority, maximum: ssl.TLSVersion
) -> None:
    c = await dial(tls_server(), tls=authority.client_context(max_version=maximum))
    await c.connect()


async def test_plaintext_closes_without_error(tls_server: Dial, dial: Dial) -> None:
    c = await dial(tls_server())
    await c.send(b'CONNECT {"verbose":false}\r\nPING\r\n')
    seen = b""
    with trio.fail_after(10):
        while data := await c.receive_raw(within_s=10):
            seen += data
    assert b"-ERR" not in seen and b"PONG" not in seen


async def test_tls_handshake_timeout(tls_server: Dial, dial: Dial) -> None:
    c = await dial(tls_server('timeout: "300ms"'))
    await c.expect_closed()


async def test_verify_requires_client_certificate(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority, client_certificate: Certificate
) -> None:
    server = tls_server("verify: true")
    c = await dial(server, tls=authority.client_context(client_certificate))
    assert c.info["tls_verify"] is True
    await c.connect()
    no_cert_client = await dial(server, tls=authority.client_context())  # TLS 1.3 rejects after the handshake.
    await no_cert_client.send(b"PING\r\n")
    await no_cert_client.expect_closed()


async def test_handshake_first_sends_nothing_before_tls(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority
) -> None:
    server = tls_server("handshake_first: true")
    assert await read_initial_bytes(server, seconds=0.4) == b""
    c = await dial(server, tls=authority.client_context(), tls_first=True)
    assert c.info["tls_required"] is True
    await c.connect()


async def test_handshake_first_auto_accepts_both_orders(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority
) -> None:
    server = tls_server("handshake_first: auto")
    async with paused_until_client_waits(server):
        first = await dial(server, tls=authority.client_context(), tls_first=True)
    await first.connect()
    later = await dial(server, tls=authority.client_context())
    await later.connect()


async def test_handshake_first_fallback_delay(tls_server: Dial, dial: Dial, authority: CertificateAuthority) -> None:
    server = tls_server('handshake_first: "2s"')
    started = trio.current_time()
    c = await dial(server, tls=authority.client_context())
    assert trio.current_time() - started > 1.95
    await c.connect()
    first = await dial(server, tls=authority.client_context(), tls_first=True)
    await first.connect()


async def test_allow_non_tls_accepts_tls_and_plaintext(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority
) -> None:
    server = tls_server(top="allow_non_tls: true")
    plain = await dial(server)
    assert plain.info["tls_available"] is True
    assert "tls_required" not in plain.info
    await plain.connect()
    secure = await dial(server, tls=authority.client_context())
    await secure.connect()
    await secure.subscribe("both.kinds")
    await plain.publish("both.kinds", b"hi")
    await secure.expect(b"MSG both.kinds 1 2\r\nhi\r\n")


async def test_allow_non_tls_without_connect(tls_server: Dial, dial: Dial) -> None:
    c = await dial(tls_server(top="allow_non_tls: true"))
    await c.send(b"PING\r\n")
    await c.expect(b"PONG\r\n")


@pytest.mark.parametrize("first", ["true", '"10s"'])
async def test_tls_first_client_sees_tls_required(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority, first: str
) -> None:
    server = tls_server(f"handshake_first: {first}", top="allow_non_tls: true")
    c = await dial(server, tls=authority.client_context(), tls_first=True)
    assert (c.info["tls_required"], c.info["tls_available"]) == (True, True)
    await c.connect(protocol=1)
    assert "tls_required" not in c.info and c.info["tls_available"] is True


async def test_info_first_client_sees_tls_available(
    tls_server: Dial, dial: Dial, authority: CertificateAuthority
) -> None:
    c = await dial(tls_server('handshake_first: "300ms"', top="allow_non_tls: true"))
    assert "tls_required" not in c.info and c.info["tls_available"] is True
    await c.connect()
