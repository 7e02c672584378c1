"""The PROXY protocol, with which a load balancer passes on the client's address."""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack

import pytest

from tests.conformance.clients.test_tls import paused_until_client_waits
from tests.conftest import StartServer
from tests.kit import monitoring
from tests.kit.certificates import Certificate, CertificateAuthority
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import Server

V1_HEADER = b"PROXY TCP4 192.0.2.7 192.0.2.8 1111 4222\r\n"
SIGNATURE = b"\r\n\r\n\x00\r\nQUIT\n"


def encode_v2_header(first: int, kind: int, block: bytes) -> bytes:
    return SIGNATURE + bytes((first, kind)) + struct.pack(">H", len(block)) + block


V4_BLOCK = bytes((192, 0, 2, 7, 192, 0, 2, 8)) + struct.pack(">HH", 1111, 4222)
V6_BLOCK = bytes.fromhex("20010db8" + "00" * 11 + "01") * 2 + struct.pack(">HH", 1111, 4222)

Connect = Callable[..., object]


@pytest.fixture(scope="module")
def server_certificate(authority: CertificateAuthority) -> Certificate:
    return authority.issue_server()


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server("proxy_protocol: true", monitoring=True)


@pytest.fixture
async def connect_with_header() -> AsyncIterator[Connect]:
    """`await connect_with_header(server, header)` opens a connection and sends `header` first."""
    async with AsyncExitStack() as stack:

        async def connect(server: Server, header: bytes) -> RawClient:
            client = RawClient(await open_connection(server))
            stack.push_async_callback(client.aclose)
            await client.send(header)
            return client

        yield connect


async def get_connz_address(server: Server, client: RawClient) -> tuple[str, int]:
    cid = client.info["client_id"]
    page = (await monitoring.get(server, f"/connz?cid={cid}")).json()
    return page["connections"][0]["ip"], page["connections"][0]["port"]


@pytest.mark.parametrize(
    ("header", "ip"),
    [
        (V1_HEADER, "192.0.2.7"),
        (b"PROXY TCP6 2001:db8::1 ::1 1111 4222\r\n", "2001:db8::1"),
        (b"PROXY TCP6 ::ffff:192.0.2.7 ::1 1111 4222\r\n", "192.0.2.7"),
        (b"PROXY   TCP4 192.0.2.7 192.0.2.8 1111 4222\r\n", "192.0.2.7"),
        (encode_v2_header(0x21, 0x11, V4_BLOCK), "192.0.2.7"),
        (encode_v2_header(0x21, 0x21, V6_BLOCK), "2001:db8::1"),
        (encode_v2_header(0x21, 0x11, V4_BLOCK + b"\x03\x00\x04abcd"), "192.0.2.7"),
        (encode_v2_header(0x21, 0x11, V4_BLOCK + bytes(9000)), "192.0.2.7"),
    ],
)
async def test_client_address_comes_from_header(
    server: Server, connect_with_header: Connect, header: bytes, ip: str
) -> None:
    client = await connect_with_header(server, header)
    await client.read_initial_info()
    assert "client_ip" not in client.info
    await client.connect(protocol=1)
    assert client.info["client_ip"] == ip
    assert await get_connz_address(server, client) == (ip, 1111)


@pytest.mark.parametrize(
    "header",
    [
        b"",
        b"PROXY UNKNOWN\r\n",
        b"PROXY UNKNOWN ff ff 1 2\r\n",
        encode_v2_header(0x20, 0, b""),
        encode_v2_header(0x20, 0x12, V4_BLOCK),
        encode_v2_header(0x21, 0x01, b""),
        encode_v2_header(0x21, 0x01, b"ab"),
    ],
)
async def test_missing_source_falls_back_to_socket_address(
    server: Server, connect_with_header: Connect, header: bytes
) -> None:
    client = await connect_with_header(server, header)
    await client.read_initial_info()
    assert "client_ip" not in client.info
    await client.connect(protocol=1)
    local_address = client.stream.socket.getsockname()
    assert client.info["client_ip"] == "127.0.0.1"
    assert await get_connz_address(server, client) == ("127.0.0.1", local_address[1])


@pytest.mark.parametrize(
    ("header", "reason"),
    [
        (b"PROXY TCP5 1.2.3.4 5.6.7.8 1 2\r\n", "invalid PROXY protocol header: invalid protocol TCP5"),
        (b"PROXY TCP4 1.2.3.400 5.6.7.8 1 2\r\n", "invalid PROXY protocol header: invalid address"),
        (b"PROXY TCP4 01.2.3.4 5.6.7.8 1 2\r\n", "invalid PROXY protocol header: invalid address"),
        (b"PROXY TCP4 ::1 5.6.7.8 1 2\r\n", "invalid PROXY protocol header: TCP4 with IPv6 address"),
        (b"PROXY TCP6 1.2.3.4 5.6.7.8 1 2\r\n", "invalid PROXY protocol header: TCP6 with IPv4 address"),
        (b"PROXY TCP4 1.2.3.4 5.6.7.8 1\r\n", "invalid PROXY protocol header: invalid v1 format"),
        (b"PROXY TCP4 1.2.3.4 5.6.7.8 1 2\nPING\r\n", "invalid PROXY protocol header: invalid v1 format"),
        (b"PROXY TCP4 ".ljust(200, b"1"), "invalid PROXY protocol header: v1 line too long"),
        (
            b"PROXY TCP4 1.2.3.4 5.6.7.8 1 66000\r\n",
            'invalid dest port: strconv.ParseUint: parsing "66000": value out of range',
        ),
        (
            b"PROXY TCP4 1.2.3.4 5.6.7.8 +1 2\r\n",
            'invalid source port: strconv.ParseUint: parsing "+1": invalid syntax',
        ),
        (SIGNATURE[:-1] + b"!", "invalid PROXY protocol header: invalid signature"),
        (encode_v2_header(0x31, 0x11, V4_BLOCK), "invalid PROXY protocol header: invalid version 0x30"),
        (encode_v2_header(0x22, 0x11, V4_BLOCK), "unknown PROXY protocol command: 0x02"),
        (encode_v2_header(0x21, 0x12, V4_BLOCK), "unsupported PROXY protocol feature: only STREAM protocol supported"),
        (
            encode_v2_header(0x21, 0x31, bytes(216)),
            "unsupported PROXY protocol feature: unsupported address family 0x30",
        ),
        (encode_v2_header(0x21, 0x11, bytes(8)), "IPv4 address data too short: 8 bytes"),
        (encode_v2_header(0x21, 0x21, bytes(12)), "IPv6 address data too short: 12 bytes"),
    ],
)
async def test_malformed_header_closes_without_an_error(
    server: Server, connect_with_header: Connect, header: bytes, reason: str
) -> None:
    client = await connect_with_header(server, header)
    await client.read_initial_info()
    await client.expect_closed()
    port = client.stream.socket.getsockname()[1]
    line = f"[WRN] Error reading PROXY protocol header from 127.0.0.1:{port}: {reason}"
    await eventually(lambda: line in server.log_text(), what=line)


async def test_second_header_is_rejected(server: Server, connect_with_header: Connect) -> None:
    client = await connect_with_header(server, V1_HEADER + V1_HEADER)
    await client.read_initial_info()
    await client.expect_err_and_close("Unknown Protocol Operation")


async def test_fragmented_header(server: Server, connect_with_header: Connect) -> None:
    client = await connect_with_header(server, b"")
    await client.read_initial_info()
    await client.send_chunked(V1_HEADER + b"CONNECT {}\r\n")
    await client.expect(b"+OK\r\n")
    assert await get_connz_address(server, client) == ("192.0.2.7", 1111)


async def test_silent_connection_is_closed_after_five_seconds(server: Server, connect_with_header: Connect) -> None:
    client = await connect_with_header(server, b"")
    await client.read_initial_info()
    await client.expect_closed(within_s=8)


async def test_rejected_client_keeps_proxied_address(shared_server: StartServer, connect_with_header: Connect) -> None:
    server = shared_server("proxy_protocol: true, authorization { user: u, password: p }", monitoring=True)
    client = await connect_with_header(server, V1_HEADER)
    await client.read_initial_info()
    await client.send_connect(user="u", **{"pass": "wrong"}, verbose=False)
    await client.expect_err_and_close("Authorization Violation")
    page = await eventually(lambda: get_last_closed(server), what="the closed connection")
    assert (page["ip"], page["port"], page["reason"]) == ("192.0.2.7", 1111, "Authentication Failure")


async def get_last_closed(server: Server) -> dict[str, object] | None:
    """Return the /connz row of the last closed connection, if any."""
    rows = (await monitoring.get(server, "/connz?state=closed")).json()["connections"]
    return rows[-1] if rows else None


@pytest.mark.parametrize("first", ["false", "true", "auto"])
async def test_header_precedes_tls(
    shared_server: StartServer,
    connect_with_header: Connect,
    authority: CertificateAuthority,
    server_certificate: Certificate,
    first: str,
) -> None:
    server = shared_server(
        f"""
        proxy_protocol: true
        tls {{
          cert_file: "{server_certificate.cert_file}", key_file: "{server_certificate.key_file}"
          handshake_first: {first}
        }}""",
        monitoring=True,
    )
    if first == "false":
        client = await connect_with_header(server, V1_HEADER)
        await client.read_initial_info()
        assert "client_ip" not in client.info
        await client.start_tls(authority.client_context())
    else:
        async with paused_until_client_waits(server):
            client = await connect_with_header(server, V1_HEADER)
            await client.start_tls(authority.client_context())
        await client.read_initial_info()
        assert client.info["client_ip"] == "192.0.2.7"
    await client.connect(protocol=1)
    assert client.info["client_ip"] == "192.0.2.7"
    assert await get_connz_address(server, client) == ("192.0.2.7", 1111)


async def test_proxy_protocol_is_logged_at_startup(server: Server) -> None:
    assert "[INF] PROXY protocol enabled for client connections\n" in server.log_text()
