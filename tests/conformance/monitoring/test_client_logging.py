"""Log lines about client connections."""

from __future__ import annotations

import json
import signal
import ssl
import struct

import pytest
import trio

from tests.conftest import Dial, StartServer
from tests.kit.certificates import Certificate, CertificateAuthority
from tests.kit.eventually import eventually
from tests.kit.raw_client import RawClient, open_connection
from tests.kit.servers import Server, ServerKind, running_server

DEBUG_AND_TRACE = "debug: true\ntrace: true\n"
ACCOUNT = "authorization { user: a, password: b }\n"


async def stop(server: Server) -> str:
    """Stop the server and return its log."""
    server.signal(signal.SIGTERM)
    await trio.to_thread.run_sync(server.wait_exit)
    return server.log_text()


async def test_traced_error_is_unquoted(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=DEBUG_AND_TRACE + ACCOUNT) as server:
        c = await dial(server)
        await c.send(b"CONNECT {}\r\n")
        await c.expect_err_and_close("Authorization Violation")
        assert "->> [-ERR Authorization Violation]" in await stop(server)


async def test_info_is_not_traced(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=DEBUG_AND_TRACE) as server:
        c = await dial(server)
        await c.connect(protocol=1)
        log = await stop(server)
        assert "->> [PONG]" in log
        assert "->> [INFO" not in log


async def test_shutdown_logs_each_client(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config=DEBUG_AND_TRACE) as server:
        for _ in range(3):
            c = await dial(server)
            await c.connect()
        assert (await stop(server)).count("Client connection closed: Server Shutdown") == 3


async def test_shutdown_logs_hundreds_of_clients(server_kind: ServerKind, dial: Dial) -> None:
    async with running_server(server_kind, config="debug: true") as server:
        for _ in range(700):
            await (await dial(server)).connect()
        assert (await stop(server)).count("Client connection closed: Server Shutdown") == 700


@pytest.mark.parametrize(
    ("option", "expect_warning"), [("handshake_first: true", True), ("handshake_first: 300ms", False)]
)
async def test_handshake_first_logs_warning(
    server_kind: ServerKind, authority: CertificateAuthority, option: str, *, expect_warning: bool
) -> None:
    pair = authority.issue_server()
    config = f'tls {{ cert_file: "{pair.cert_file}", key_file: "{pair.key_file}", {option} }}'
    async with running_server(server_kind, config=config) as server:
        warned = 'Clients that are not using "TLS Handshake First" option will fail to connect' in await stop(server)
        assert warned is expect_warning


@pytest.fixture(scope="module")
def pair(authority: CertificateAuthority) -> Certificate:
    return authority.issue_server()


def get_client_log(server: Server, client: RawClient) -> list[str]:
    mark = f" - cid:{client.info['client_id']} - "
    return [line.partition(mark)[2] for line in server.log_text().splitlines() if mark in line]


async def wait_for_client_log(server: Server, client: RawClient, count: int) -> list[str]:
    """The supervisor writes the router's log lines, so a client can have its answer before they are written."""
    await eventually(lambda: len(get_client_log(server, client)) >= count, what=f"{count} log lines about the client")
    return get_client_log(server, client)


async def wait_for_close_reason(server: Server, client: RawClient) -> str:

    def find_line() -> str:
        return next(
            (line for line in get_client_log(server, client) if line.startswith("Client connection closed: ")), ""
        )

    return (await eventually(find_line, what="the connection close log line")).partition(": ")[2]


@pytest.mark.parametrize("first", [False, True])
async def test_tls_handshake_is_logged(
    shared_server: StartServer, dial: Dial, authority: CertificateAuthority, pair: Certificate, *, first: bool
) -> None:
    tls = f'cert_file: "{pair.cert_file}", key_file: "{pair.key_file}", handshake_first: {str(first).lower()}'
    server = shared_server(f"tls {{ {tls} }}", args=["-D"])
    for version, suite in (("1.3", "TLS_AES_"), ("1.2", "TLS_ECDHE_ECDSA_WITH_")):
        context = authority.client_context()
        context.maximum_version = ssl.TLSVersion.TLSv1_3 if version == "1.3" else ssl.TLSVersion.TLSv1_2
        client = await dial(server, tls=context, tls_first=first)
        await client.connect()
        lines = await wait_for_client_log(server, client, count=4)
        assert lines[:3] == [
            "Client connection created",
            "Starting TLS client connection handshake",
            "TLS handshake complete",
        ]
        assert lines[3].startswith(f"TLS version {version}, cipher suite {suite}")


async def test_failed_tls_handshake_is_logged(shared_server: StartServer, dial: Dial, pair: Certificate) -> None:
    server = shared_server(f'tls {{ cert_file: "{pair.cert_file}", key_file: "{pair.key_file}" }}', args=["-D"])
    client = await dial(server)
    await client.send(b"CONNECT {}\r\n")
    await client.expect_closed()
    assert await wait_for_close_reason(server, client) == "TLS Handshake Failure"
    assert get_client_log(server, client)[1] == "Starting TLS client connection handshake"
    assert "TLS handshake complete" not in get_client_log(server, client)


HANDSHAKE = b'CONNECT {"verbose":false}\r\nPING\r\n'


@pytest.mark.parametrize(
    ("sent", "reads", "close_mode", "reason"),
    [
        (b"", True, "close", "Client Closed"),
        (b"", False, "close", "Read Error"),
        (b"", True, "reset", "Read Error"),
        (b"", False, "half", "Client Closed"),
        (HANDSHAKE, False, "close", "Read Error|Write Error"),  # The reset races with the PONG.
        (HANDSHAKE, False, "half", "Client Closed"),
        (b"CON", True, "close", "Client Closed"),
    ],
)
async def test_close_reason_distinguishes_eof_from_reset(
    shared_server: StartServer, sent: bytes, reads: bool, close_mode: str, reason: str
) -> None:
    """Closing a socket with unread data also sends a reset."""
    server = shared_server("", args=["-D"])
    client = RawClient(await open_connection(server))
    stream = client.stream
    assert isinstance(stream, trio.SocketStream)
    await trio.lowlevel.wait_readable(stream.socket)
    peeked = await stream.socket.recv(1 << 16, trio.socket.MSG_PEEK)
    client.info = json.loads(peeked.removeprefix(b"INFO "))
    if reads:
        await stream.receive_some()
    if sent:
        await client.send(sent)
    if close_mode == "reset":
        stream.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_LINGER, struct.pack("ii", 1, 0))
    if close_mode == "half":
        await stream.send_eof()
    else:
        await client.aclose()
    assert await wait_for_close_reason(server, client) in reason.split("|")
    await client.aclose()
