"""Options of the `gateway` block that are visible on the wire or in the log."""

from __future__ import annotations

import re
from datetime import datetime

import pytest

from tests.conformance.routes.test_limits import assert_retry_delays
from tests.conftest import StartServer
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import fake_gateway, gateway_config, gateway_peer, info_line
from tests.kit.servers import Server, ServerKind, running_server

HASH = "$2a$04$7mxFxhQ6QRjAOndtVbbsMeTCi57Zihvd76x/UvFxbbpJjWA94cusO"
HASHED = f'authorization {{ user: g, password: "{HASH}" }}'
FAILED = re.compile(
    r'Error connecting to explicit gateway "GB" .* \(attempt [1-4]\): dial tcp 127.0.0.1:1: connect: connection refused'
)
PASSWORD = "secret-of-routes"


async def test_bcrypt_password(shared_server: StartServer) -> None:
    server = shared_server(gateway_config(more=HASHED))
    for password, accepted in ((PASSWORD, True), ("wrong", False), ("", False), (HASH, False)):
        async with gateway_peer(server) as peer:
            await peer.send(f'CONNECT {{"gateway":"GZ","user":"g","pass":"{password}"}}\r\n'.encode())
            if accepted:
                # INFO may arrive while the password is still being checked.
                await peer.send(info_line(server_id="Z1", gateway="GZ"))
                assert await peer.is_accepted()
            else:
                lines = [line for line in await peer.read_until_closed() if line.startswith(b"-ERR")]
                assert lines == [b"-ERR 'Authorization Violation'"]


async def test_outbound_connect_uses_url_credentials(server_kind: ServerKind) -> None:
    """The server's own `authorization` block does not override the URL."""
    async with fake_gateway() as other:
        config = gateway_config(remotes={"GB": other.port}, more=HASHED).replace("nats://", f"nats://g:{PASSWORD}@")
        async with running_server(server_kind, config=config), other.accept() as peer:
            await peer.send_gateway_info(server_id="BID", server_name="B1", gateway="GB")
            connect = await peer.line()
            assert connect.startswith(b"CONNECT ")
            assert b'"user":"g"' in connect and f'"pass":"{PASSWORD}"'.encode() in connect


def get_attempt_times(server: Server) -> list[float]:
    """Return the timestamps of failed connection attempts, in seconds."""
    times = []
    for line in server.log_text().splitlines():
        if FAILED.search(line):
            [stamp] = re.findall(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d\.\d{6}", line)
            times.append(datetime.strptime(stamp, "%Y/%m/%d %H:%M:%S.%f").timestamp())
    return times


@pytest.mark.parametrize("backoff", [True, False])
async def test_connect_backoff(server_kind: ServerKind, backoff: bool) -> None:
    config = gateway_config(remotes={"GB": 1}, more=f"connect_backoff: {str(backoff).lower()}")
    async with running_server(server_kind, config=config + "connect_error_reports: 1\n") as server:
        await eventually(lambda: len(get_attempt_times(server)) >= 4, within_s=20, what="four attempts")
        assert_retry_delays(get_attempt_times(server), backoff=backoff)


async def test_connect_error_reports(server_kind: ServerKind) -> None:
    config = gateway_config(remotes={"GB": 1}) + "connect_error_reports: 3\n"
    async with running_server(server_kind, config=config) as server:
        await eventually(lambda: "(attempt 3)" in server.log_text(), what="the third attempt")
        logged = re.findall(r"\[(INF|ERR)\] .*\(attempt (\d)\)", server.log_text())
        assert logged[:3] == [("INF", "1"), ("ERR", "1"), ("INF", "3")]
