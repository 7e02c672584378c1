"""TLS and S2 layers over real sockets."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from natsfleet.shared.config.options.tls import TlsCertificate, TlsOptions
from natsfleet.shared.engine.native import TlsSession
from natsfleet.shared.net.layered_stream import LayeredStream, LayerError
from natsfleet.shared.net.tls import TlsHandshakeError, build_tls_client, build_tls_server
from tests.kit.certificates import CertificateAuthority
from tests.kit.s2 import StreamReader, encode_uncompressed

THRESHOLDS = (10_000_000, 50_000_000, 100_000_000)


@asynccontextmanager
async def stream_pair() -> AsyncIterator[tuple[LayeredStream, LayeredStream]]:
    one, other = trio.socket.socketpair()
    with one, other:
        yield LayeredStream(one), LayeredStream(other)


def options(authority: CertificateAuthority, name: str, *, ca: str | None = None, insecure: bool = False) -> TlsOptions:
    certificate = authority.issue_server(name)
    pair = TlsCertificate(cert_file=str(certificate.cert_file), key_file=str(certificate.key_file))
    roots = str(authority.ca_file) if ca is None else ca
    return TlsOptions(certificates=(pair,), ca_file=roots, verify=True, insecure=insecure)


async def handshake_both(
    one: LayeredStream, other: LayeredStream, *, client: TlsSession, server: TlsSession
) -> list[str]:
    """Run both TLS handshakes, echo a message on success, and return each side's error."""
    errors = ["", ""]

    async def run_side(side: int) -> None:
        try:
            with trio.fail_after(5):
                if side == 0:
                    await one.start_tls(client)
                    await one.send(b"first")
                    await one.recv()
                else:
                    await other.start_tls(server)
                    await other.send(await other.recv())
        except TlsHandshakeError as error:
            errors[side] = error.reason
            await (one, other)[side].send_eof()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_side, 0)
        nursery.start_soon(run_side, 1)
    return errors


async def test_plain_stream() -> None:
    async with stream_pair() as (one, other):
        await one.send(b"INFO {}\r\n")
        await one.send_eof()
        assert (await other.recv(), await other.recv()) == (b"INFO {}\r\n", b"")
        fd, layers = other.detach(b"rest")
        os.close(fd)
        assert (layers.received, layers.tls, layers.s2) == (b"rest", None, None)


async def test_data_is_compressed_after_negotiation() -> None:
    left, right = trio.socket.socketpair()
    with left, right:
        stream = LayeredStream(left)
        await stream.send(b"clear")
        assert await right.recv(100) == b"clear"
        assert stream.start_compression("s2_fast", THRESHOLDS) == b""
        await stream.send(b"packed" * 100)
        reader = StreamReader()
        assert reader.read(await right.recv(1000)) == b"packed" * 100 and reader.kinds == [0xFF, 0]
        stream_end = encode_uncompressed(b"PONG\r\n")
        await right.send(stream_end[:13])
        await right.send(stream_end[13:])
        assert await stream.recv() == b"PONG\r\n"


async def test_early_input_is_decompressed() -> None:
    async with stream_pair() as (one, other):
        compressed = encode_uncompressed(b"INFO {}\r\n") + encode_uncompressed(b"PING\r\n")
        assert one.start_compression("s2_uncompressed", THRESHOLDS, compressed[:-3]) == b"INFO {}\r\n"
        assert other.start_compression("s2_auto", THRESHOLDS) == b""
        fd, layers = one.detach(b"RS+ ")
        os.close(fd)
        assert layers.s2 is not None and layers.received == b""
        assert layers.s2.receive(compressed[-3:]) == b"RS+ PING\r\n"


async def test_invalid_s2_data_raises() -> None:
    async with stream_pair() as (one, other):
        one.start_compression("s2_fast", THRESHOLDS)
        await other.send(b"PING\r\n")
        with pytest.raises(LayerError, match="unsupported chunk type 0x50"):
            await one.recv()


async def test_s2_over_tls(authority: CertificateAuthority) -> None:
    async with stream_pair() as (one, other):
        client = build_tls_client(options(authority, "one")).dial("localhost")
        server = build_tls_server(options(authority, "other")).accept()
        assert await handshake_both(one, other, client=client, server=server) == ["", ""]
        for stream in (one, other):
            stream.start_compression("s2_best", THRESHOLDS)
        await one.send(b"hidden and small " * 1000)
        assert await other.recv() == b"hidden and small " * 1000
        fd, layers = other.detach(b"rest")
        os.close(fd)
        assert layers.tls is not None and layers.s2 is not None and layers.s2.receive(b"") == b"rest"


async def test_hostname_mismatch_is_rejected(authority: CertificateAuthority) -> None:
    async with stream_pair() as (one, other):
        client = build_tls_client(options(authority, "one")).dial("elsewhere")
        server = build_tls_server(options(authority, "other")).accept()
        errors = await handshake_both(one, other, client=client, server=server)
        assert "x509" in errors[0] and "elsewhere" in errors[0]
        assert errors[1].startswith("remote error: tls: ")


async def test_unknown_ca_is_rejected(
    authority: CertificateAuthority, tmp_path_factory: pytest.TempPathFactory
) -> None:
    untrusted = CertificateAuthority(tmp_path_factory.mktemp("strangers"), name="strangers")
    async with stream_pair() as (one, other):
        client = build_tls_client(options(untrusted, "one")).dial("localhost")
        server = build_tls_server(options(authority, "other")).accept()
        assert await handshake_both(one, other, client=client, server=server) == [
            "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            "remote error: tls: unknown certificate authority",
        ]


async def test_insecure_skips_verification(authority: CertificateAuthority) -> None:
    async with stream_pair() as (one, other):
        client = build_tls_client(options(authority, "one", ca="", insecure=True)).dial("elsewhere")
        server = build_tls_server(options(authority, "other")).accept()
        assert await handshake_both(one, other, client=client, server=server) == ["", ""]


def test_client_starts_tls_handshake(authority: CertificateAuthority) -> None:
    session = build_tls_server(options(authority, "silent")).accept()
    assert session.take_output() == b"" and session.handshaking
    client = build_tls_client(options(authority, "loud")).dial("127.0.0.1")
    assert client.take_output().startswith(b"\x16\x03") and client.handshaking
