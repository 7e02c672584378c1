"""The WebSocket HTTP upgrade: accepted requests and error statuses."""

from __future__ import annotations

import base64

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.certificates import CertificateAuthority
from tests.kit.raw_client import open_connection, open_tls
from tests.kit.servers import Server, ServerKind, expect_start_failure
from tests.kit.websocket_client import DEFLATE_OFFER, HttpResponse, UpgradeRequest, send_upgrade

PLAIN = """
websocket { listen: "127.0.0.1:-1", no_tls: true, compression: true, headers: { X-Extra: "one", X-More: "two" } }
"""
UNCOMPRESSED = 'websocket { listen: "127.0.0.1:-1", no_tls: true }'
ORIGINS = """
websocket {
  listen: "127.0.0.1:-1", no_tls: true, allowed_origins: ["http://good.example:8080", "https://safe.example"]
}
"""
SAME_ORIGIN = 'websocket { listen: "127.0.0.1:-1", no_tls: true, same_origin: true }'
BOTH_ORIGINS = """
websocket { listen: "127.0.0.1:-1", no_tls: true, same_origin: true, allowed_origins: ["http://good.example:8080"] }
"""


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server(PLAIN)


async def upgrade(server: Server, request: UpgradeRequest) -> HttpResponse:
    """Send `request` on a new connection and return the response."""
    async with await open_connection(server, port=server.websocket_port) as stream:
        response, _ = await send_upgrade(stream, request)
        return response


async def test_valid_request_returns_101(server: Server) -> None:
    request = UpgradeRequest()
    response = await upgrade(server, request)
    assert response.status == 101
    assert response.headers["upgrade"].lower() == "websocket"
    assert response.headers["connection"].lower() == "upgrade"
    assert response.headers["sec-websocket-accept"] == request.expected_accept()
    assert (response.headers["x-extra"], response.headers["x-more"]) == ("one", "two")
    assert "sec-websocket-extensions" not in response.headers
    assert "nats-no-masking" not in response.headers


@pytest.mark.parametrize("path", ["/", "/any/path", "/nats?x=1"])
@pytest.mark.parametrize(
    "headers",
    [
        {"Connection": "keep-alive, Upgrade", "Upgrade": "WebSocket"},
        {"Connection": "upgrade", "User-Agent": "Mozilla/5.0"},
        {"Origin": "http://elsewhere.example"},
        {"Sec-WebSocket-Protocol": "nats"},
    ],
)
async def test_path_and_optional_headers_are_ignored(server: Server, path: str, headers: dict[str, str]) -> None:
    request = UpgradeRequest(path=path, headers=headers)
    response = await upgrade(server, request)
    assert response.status == 101
    assert response.headers["sec-websocket-accept"] == request.expected_accept()


@pytest.mark.parametrize(
    "headers",
    [
        {"Upgrade": None},
        {"Upgrade": "h2c"},
        {"Connection": None},
        {"Connection": "keep-alive"},
        {"Sec-WebSocket-Key": None},
        {"Sec-WebSocket-Key": "short"},
        {"Sec-WebSocket-Key": base64.b64encode(b"x" * 15).decode()},
        {"Sec-WebSocket-Version": None},
        {"Sec-WebSocket-Version": "8"},
    ],
    ids=str,
)
async def test_invalid_header_returns_400(server: Server, headers: dict[str, str]) -> None:
    response = await upgrade(server, UpgradeRequest(headers=headers))
    assert response.status == 400
    assert response.headers["sec-websocket-version"] == "13"


@pytest.mark.parametrize("method", ["POST", "PUT", "HEAD", "OPTIONS"])
async def test_other_methods_return_405(server: Server, method: str) -> None:
    assert (await upgrade(server, UpgradeRequest(method=method))).status == 405


async def test_mqtt_path_returns_404(server: Server) -> None:
    assert (await upgrade(server, UpgradeRequest(path="/mqtt"))).status == 404


async def test_early_data_prevents_upgrade(server: Server) -> None:
    async with await open_connection(server, port=server.websocket_port) as stream:
        await stream.send_all(UpgradeRequest().encode() + b"\x81\x80\x00\x00\x00\x00")
        assert b"101 Switching" not in await stream.receive_some(4096)


async def test_garbage_is_not_upgraded(server: Server) -> None:
    async with await open_connection(server, port=server.websocket_port) as stream:
        await stream.send_all(b'CONNECT {"verbose":false}\r\n\r\n')
        assert b"101 Switching" not in await stream.receive_some(4096)


@pytest.mark.parametrize(
    "offer",
    [DEFLATE_OFFER, "permessage-deflate", "x-other, permessage-deflate; client_max_window_bits"],
)
async def test_compression_negotiates_no_context_takeover(server: Server, offer: str) -> None:
    response = await upgrade(server, UpgradeRequest(headers={"Sec-WebSocket-Extensions": offer}))
    assert response.status == 101
    assert response.headers["sec-websocket-extensions"] == DEFLATE_OFFER


async def test_compression_is_off_by_default(shared_server: StartServer) -> None:
    request = UpgradeRequest(headers={"Sec-WebSocket-Extensions": DEFLATE_OFFER})
    response = await upgrade(shared_server(UNCOMPRESSED), request)
    assert response.status == 101
    assert "sec-websocket-extensions" not in response.headers


async def test_no_masking_is_negotiated(server: Server) -> None:
    response = await upgrade(server, UpgradeRequest(headers={"Nats-No-Masking": "true"}))
    assert response.headers["nats-no-masking"] == "true"


@pytest.mark.parametrize(
    ("origin", "status"),
    [
        (None, 101),
        ("http://good.example:8080", 101),
        ("http://GOOD.example:8080", 101),
        ("https://safe.example", 101),
        ("https://safe.example:443", 101),
        ("http://good.example", 403),
        ("https://good.example:8080", 403),
        ("http://safe.example", 403),
        ("http://evil.example", 403),
    ],
)
async def test_allowed_origins(shared_server: StartServer, origin: str | None, status: int) -> None:
    assert (await upgrade(shared_server(ORIGINS), UpgradeRequest(headers={"Origin": origin}))).status == status


@pytest.mark.parametrize(
    ("host", "origin", "status"),
    [
        ("site.example:8080", None, 101),
        ("site.example:8080", "http://site.example:8080", 101),
        ("site.example:8080", "http://SITE.example:8080", 101),
        ("site.example", "http://site.example", 101),
        ("site.example", "http://site.example:80", 101),
        ("site.example:8080", "http://site.example", 403),
        ("site.example:8080", "http://other.example:8080", 403),
        ("site.example:8080", "https://site.example:8080", 403),
    ],
)
async def test_same_origin_compares_scheme_host_and_port(
    shared_server: StartServer, host: str, origin: str | None, status: int
) -> None:
    request = UpgradeRequest(headers={"Host": host, "Origin": origin})
    assert (await upgrade(shared_server(SAME_ORIGIN), request)).status == status


@pytest.mark.parametrize(
    ("host", "origin", "status"),
    [
        ("good.example:8080", "http://good.example:8080", 101),
        ("other.example:8080", "http://good.example:8080", 403),
        ("other.example:8080", "http://other.example:8080", 403),
    ],
)
async def test_both_origin_rules_must_pass(shared_server: StartServer, host: str, origin: str, status: int) -> None:
    request = UpgradeRequest(headers={"Host": host, "Origin": origin})
    assert (await upgrade(shared_server(BOTH_ORIGINS), request)).status == status


async def test_upgrade_over_tls(
    shared_server: StartServer, authority: CertificateAuthority, dial_websocket: Dial
) -> None:
    certificate = authority.issue_server("websocket-server")
    server = shared_server(f"""websocket {{
        listen: "127.0.0.1:-1"
        tls {{ cert_file: "{certificate.cert_file}", key_file: "{certificate.key_file}" }}
    }}""")
    stream = await open_tls(await open_connection(server, port=server.websocket_port), authority.client_context())
    response, _ = await send_upgrade(stream, UpgradeRequest())
    assert response.status == 101
    await stream.aclose()
    c = await dial_websocket(server, tls=authority.client_context())
    assert c.info["tls_required"] is True
    await c.connect()


def test_plaintext_listener_requires_no_tls(server_kind: ServerKind) -> None:
    code, output = expect_start_failure(server_kind, config='websocket { listen: "127.0.0.1:-1" }')
    assert code == 1
    assert "websocket requires TLS configuration" in output
