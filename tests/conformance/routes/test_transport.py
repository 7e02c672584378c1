"""Route compression and TLS, tested with a fake peer."""

from __future__ import annotations

import json
import ssl
from typing import Any

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.certificates import CertificateAuthority
from tests.kit.clusters import cluster_config
from tests.kit.route_peer import RoutePeer, route_peer
from tests.kit.s2 import IDENTIFIER, SNAPPY_IDENTIFIER, checksum, chunk, encode_uncompressed
from tests.kit.servers import Server


def _user(name: str) -> str:
    return f'authorization {{ user: "{name}", password: p }}'


ACCOUNTS = "accounts { X { users: [{user: x, password: x}] } }\nno_auth_user: x\n"
ADVERTISED = {
    "": "accept",
    "accept": "accept",
    "off": "off",
    "false": "off",
    "disabled": "off",
    "not_supported": "not supported",
    "on": "s2_fast",
    "true": "s2_fast",
    "fast": "s2_fast",
    "s2_better": "s2_better",
    "best": "s2_best",
    "auto": "s2_auto",
    "{ mode: s2_auto, rtt_thresholds: ['0s', '10s'] }": "s2_auto",
}
REMOTES = (None, "not supported", "off", "accept", "s2_auto", "s2_uncompressed", "s2_fast", "s2_better", "s2_best")
NEGOTIATED = {
    # Configured mode, then the mode advertised to each of `REMOTES`. An empty string means no compression.
    "off": ("",) * 9,
    "not_supported": ("",) * 9,
    "accept": ("", "", "", "", "s2_fast", "s2_uncompressed", "s2_fast", "s2_better", "s2_best"),
    "s2_auto": ("", "", "", *("s2_auto",) * 6),
    "s2_fast": ("", "", "", *("s2_fast",) * 6),
    "s2_best": ("", "", "", *("s2_best",) * 6),
}


def config(compression: str) -> str:
    return cluster_config(more=f"compression: {compression}" if compression else "") + ACCOUNTS


async def join_compressed(peer: RoutePeer, mode: str = "s2_fast") -> None:
    """Negotiate compression and complete the handshake."""
    await peer.negotiate(mode)
    peer.enable_compression()
    assert (await peer.line()).startswith(b"INFO ")
    await peer.announce(headers=True)
    await peer.read_until_pong()


@pytest.mark.parametrize("compression", sorted(ADVERTISED))
async def test_info_advertises_compression(shared_server: StartServer, compression: str) -> None:
    async with route_peer(shared_server(config(compression))) as peer:
        assert peer.info["compression"] == ADVERTISED[compression]


@pytest.mark.parametrize("remote", REMOTES)
@pytest.mark.parametrize("local", sorted(NEGOTIATED))
async def test_compression_negotiation(shared_server: StartServer, local: str, remote: str | None) -> None:
    chosen = NEGOTIATED[local][REMOTES.index(remote)]
    async with route_peer(shared_server(config(local))) as peer:
        await peer.negotiate(remote)
        if not chosen:
            await peer.read_until_pong()
            assert not peer.decompressor.kinds
            return
        peer.enable_compression()
        info_line = await peer.line()
        assert info_line.startswith(b"INFO ") and json.loads(info_line[5:])["compression"] == chosen
        await peer.announce()
        await peer.read_until_pong()
        for _ in range(3):
            before = len(peer.decompressor.kinds)
            assert await peer.read_until_pong() == []
            assert peer.decompressor.kinds[before:] == [0xFF, 1], "each small flush must start a new S2 stream"


async def test_unknown_compression_mode_is_rejected(shared_server: StartServer) -> None:
    for local in ("accept", "s2_fast"):
        async with route_peer(shared_server(config(local))) as peer:
            await peer.negotiate("zstd")
            assert await peer.read_until_closed() == [b"-ERR 'unsupported route compression mode \"zstd\"'"]


@pytest.mark.parametrize("identifier", [IDENTIFIER, SNAPPY_IDENTIFIER], ids=["S2", "Snappy"])
async def test_uncompressed_chunks_are_accepted(shared_server: StartServer, login: Dial, identifier: bytes) -> None:
    server = shared_server(config("s2_best"))
    client = await login(server)
    await client.subscribe("in.>")
    await client.ping_pong()
    async with route_peer(server) as peer:
        await join_compressed(peer)
        peer.enable_compression(identifier=identifier)
        await peer.send(b"RMSG X in.a 3\r\none\r\n")
        await client.expect(b"MSG in.a 1 3\r\none\r\n")
        # Padding, an index, and a message split over two chunks, the second with its own stream identifier.
        first, second = b"RMSG X in.b 40", b"00\r\n" + b"y" * 4000 + b"\r\n"
        await peer.send_raw(
            chunk(0xFE, bytes(1000)) + chunk(0x99, b"index") + encode_uncompressed(first) + encode_uncompressed(second)
        )
        await client.expect(b"MSG in.b 1 4000\r\n" + b"y" * 4000 + b"\r\n")


async def test_all_s2_copy_tags_are_decoded(shared_server: StartServer, login: Dial) -> None:
    server = shared_server(config("s2_fast"))
    client = await login(server)
    await client.subscribe("in.>")
    await client.ping_pong()
    payload = b"ab" * (1 + 2 + 4 + 200 + 20_000 + 40_000 + 1) + b"ab"
    plain = b"RMSG X in.a %d\r\n%s\r\n" % (len(payload), payload)
    start = plain.index(b"ab")
    block = (
        _encode_uvarint(len(plain))
        + bytes([(start + 2 - 1) << 2])
        + plain[: start + 2]
        + bytes([0 << 2 | 1, 2])  # copy 4 bytes, offset 2
        + bytes([4 << 2 | 1, 0])  # repeat offset, 8 bytes
        + bytes([6 << 2 | 1, 0])
        + (400 - 4 - 256).to_bytes(2, "little")  # repeat offset, 400 bytes
        + bytes([6 << 2 | 1, 0])
        + (40_000 - 4 - 256).to_bytes(2, "little")
        + bytes([7 << 2 | 1, 0])
        + (80_000 - 4 - 65_536).to_bytes(3, "little")
        + bytes([(2 - 1) << 2 | 2])
        + (2).to_bytes(2, "little")  # copy with 2-byte offset
        + bytes([(2 - 1) << 2 | 3])
        + (2).to_bytes(4, "little")  # copy with 4-byte offset
        + bytes([(2 - 1) << 2])
        + b"\r\n"
    )
    async with route_peer(server) as peer:
        await join_compressed(peer)
        await peer.send_raw(IDENTIFIER + chunk(0, checksum(plain) + block))
        message = await client.expect_message()
        assert message.payload == payload


def _encode_uvarint(size: int) -> bytes:
    digits = b""
    while size >= 0x80:
        digits += bytes([size & 0x7F | 0x80])
        size >>= 7
    return digits + bytes([size])


@pytest.mark.parametrize("mode", ["s2_fast", "s2_better", "s2_best"])
async def test_repetitive_payload_is_compressed(shared_server: StartServer, login: Dial, mode: str) -> None:
    server = shared_server(config(mode))
    client = await login(server)
    async with route_peer(server) as peer:
        await join_compressed(peer)
        await peer.send(b"RS+ X out\r\n")
        await peer.read_until_pong()
        before = peer.decompressor.compressed_bytes
        payload = b'{"id":1,"state":"open"}' * 3000
        await client.publish("out", payload)
        assert await peer.message() == (b"RMSG X out %d" % len(payload), payload)
        assert 0 in peer.decompressor.kinds and peer.decompressor.compressed_bytes - before < len(payload) // 10


@pytest.mark.parametrize(
    "stream",
    [
        b"PING\r\n",
        chunk(1, checksum(b"PING\r\n") + b"PONG\r\n"),
        chunk(0, checksum(b"") + b"\xff\xff\xff\xff\x0f"),
        chunk(2, b"reserved"),
        b"\x01\xff\xff\xff",
        b"\xff\x06\x00\x00S2sTwo",
    ],
    ids=["no S2", "checksum", "size", "unknown chunk", "long chunk", "identifier"],
)
async def test_invalid_s2_stream_closes_route(shared_server: StartServer, login: Dial, stream: bytes) -> None:
    server = shared_server(config("s2_fast"))
    client = await login(server)
    async with route_peer(server) as peer:
        await join_compressed(peer)
        await peer.send_raw(stream + (bytes(5 << 20) if stream.endswith(b"\xff\xff") else b""))
        await peer.read_until_closed()
    await client.ping_pong()


def tls_config(authority: CertificateAuthority, extra: str = "", *, tls: str = "") -> str:
    cert = authority.issue_server()
    files = f'cert_file: "{cert.cert_file}", key_file: "{cert.key_file}", ca_file: "{authority.ca_file}"'
    return cluster_config(more=f"tls {{ {files}\n{tls} }}\n{extra}") + ACCOUNTS


async def test_route_over_tls(shared_server: StartServer, login: Dial, authority: CertificateAuthority) -> None:
    server = shared_server(tls_config(authority))
    client = await login(server)
    context = authority.client_context(authority.issue("peer", subject=(("CN", "peer"),), dns=("peer",)))
    async with route_peer(server, tls=context) as peer:
        assert (peer.info["tls_required"], peer.info["tls_verify"]) == (True, True)
        await peer.join("SECURE")
        await peer.send(b"RS+ X out\r\n")
        await peer.read_until_pong()
        await client.publish("out", b"hidden")
        assert await peer.message() == (b"RMSG X out 6", b"hidden")


async def test_compression_over_tls(shared_server: StartServer, login: Dial, authority: CertificateAuthority) -> None:
    server = shared_server(tls_config(authority, "compression: s2_best"))
    client = await login(server)
    context = authority.client_context(authority.issue("peer", subject=(("CN", "peer"),), dns=("peer",)))
    async with route_peer(server, tls=context) as peer:
        await join_compressed(peer)
        await peer.send(b"RS+ X out\r\n")
        await peer.read_until_pong()
        await client.publish("out", b"hidden" * 1000)
        assert await peer.message() == (b"RMSG X out 6000", b"hidden" * 1000)
        assert 0 in peer.decompressor.kinds


async def test_peer_without_certificate_is_rejected(
    shared_server: StartServer, authority: CertificateAuthority
) -> None:
    server = shared_server(tls_config(authority))
    for context in (authority.client_context(), None):
        assert not await _receives_info(server, context)


ROUTES = 'routes: ["nats://a.b.example:1", "nats://127.0.0.9:1"]'
CERT_CASES: dict[str, tuple[str, str, dict[str, Any], bool]] = {
    # Cluster options, TLS options, fields of the peer's certificate, and whether it is accepted.
    "known host": (ROUTES, "verify_cert_and_check_known_urls: true", {"dns": ("A.B.Example",)}, True),
    "one of two hosts": (ROUTES, "verify_cert_and_check_known_urls: true", {"dns": ("no", "a.b.example")}, True),
    "any host of the domain": (ROUTES, "verify_cert_and_check_known_urls: true", {"dns": ("*.b.example",)}, True),
    "any domain": (ROUTES, "verify_cert_and_check_known_urls: true", {"dns": ("*.*.example",)}, False),
    "other host": (ROUTES, "verify_cert_and_check_known_urls: true", {"dns": ("x.example",)}, False),
    "address": (ROUTES, "verify_cert_and_check_known_urls: true", {"ip": ("127.0.0.9",)}, False),
    "address as a name": (ROUTES, "verify_cert_and_check_known_urls: true", {"dns": ("127.0.0.9",)}, True),
    "common name": (ROUTES, "verify_cert_and_check_known_urls: true", {"subject": (("CN", "a.b.example"),)}, False),
    "mapped subject": (_user("CN=peer"), "verify_and_map: true", {"subject": (("CN", "peer"),)}, True),
    "other subject": (_user("CN=peer"), "verify_and_map: true", {"subject": (("CN", "other"),)}, False),
    "mapped name": (_user("peer.example"), "verify_and_map: true", {"dns": ("peer.example",)}, True),
    "mapped URI": (_user("peer.example"), "verify_and_map: true", {"uri": ("peer.example",)}, True),
    "no user configured": ("", "verify_and_map: true", {"subject": (("CN", "peer"),)}, False),
}


@pytest.mark.parametrize("case", sorted(CERT_CASES))
async def test_certificate_authentication(
    shared_server: StartServer, authority: CertificateAuthority, case: str
) -> None:
    extra, tls, cert_fields, accepted = CERT_CASES[case]
    cert = authority.issue("voucher", **cert_fields)
    server = shared_server(tls_config(authority, extra, tls=tls))
    async with route_peer(server, tls=authority.client_context(cert)) as peer:
        # A correct password does not override certificate authentication.
        user = json.dumps({"cluster": "C", "user": "CN=peer", "pass": "p"})
        await peer.send(f"CONNECT {user}\r\n".encode())
        if not accepted:
            assert await peer.read_until_closed() == [b"-ERR 'Authorization Violation'"]
            return
        await peer.announce()
        await peer.send(b"PING\r\n")
        while (line := await peer.line()) != b"PONG":
            assert line and not line.startswith(b"-ERR")


async def _receives_info(server: Server, context: ssl.SSLContext | None) -> bool:
    with trio.fail_after(5):
        async with await trio.open_tcp_stream("127.0.0.1", server.port("cluster")) as plain:
            stream = plain if context is None else trio.SSLStream(plain, context, server_hostname="localhost")
            try:
                await stream.send_all(b'CONNECT {"cluster":"C"}\r\n')
                return b"INFO" in await stream.receive_some()
            except trio.BrokenResourceError:
                return False
