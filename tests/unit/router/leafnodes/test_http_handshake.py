"""HTTP proxy CONNECT and WebSocket upgrade on the client side."""

from __future__ import annotations

import pytest

from natsfleet.router.leafnodes.http_handshake import (
    HEAD_BYTES_MAX,
    HttpError,
    HttpExchange,
    HttpResponse,
    UpgradeResult,
    tunnel_exchange,
    upgrade_exchange,
    validate_upgrade,
)
from natsfleet.router.websocket.upgrade import UpgradeAccepted, UpgradeKind, UpgradeMachine, upgrade_rules
from natsfleet.shared.config.options.listeners import WebsocketOptions

# The example of RFC 6455, section 1.3.
KEY = "dGhlIHNhbXBsZSBub25jZQ=="
ACCEPT = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="


def tunnel() -> HttpExchange:
    return tunnel_exchange("h:1", username="", password="")


def read(data: bytes) -> HttpResponse:
    response = tunnel().receive(data)
    assert response is not None
    return response


@pytest.mark.parametrize("compression", [True, False])
@pytest.mark.parametrize("compress", [True, False])
@pytest.mark.parametrize("no_masking", [True, False])
def test_upgrade_round_trips_with_own_listener(compression: bool, compress: bool, no_masking: bool) -> None:
    rules = upgrade_rules(WebsocketOptions(compression=compression), tls=False, leafnodes=True)
    exchange = upgrade_exchange("h:1", path="/a", key=KEY, compress=compress, no_masking=no_masking)
    accepted = UpgradeMachine(rules).receive(exchange.request)
    assert isinstance(accepted, UpgradeAccepted) and accepted.kind is UpgradeKind.LEAFNODE
    response = exchange.receive(accepted.response + b"frame")
    assert response is not None and response.rest == b"frame"
    negotiated = validate_upgrade(response, key=KEY, compress=compress, no_masking=no_masking)
    assert negotiated == UpgradeResult(compress=compress and compression, no_masking=no_masking)


def test_byte_by_byte_response() -> None:
    data = b"HTTP/1.1 200 Connection established\r\nA: b\r\n\r\n"
    reader = tunnel()
    responses = [reader.receive(data[index : index + 1]) for index in range(len(data))]
    assert set(responses[:-1]) == {None}
    assert responses[-1] == HttpResponse(status=200, reason="Connection established", headers={"a": "b"}, rest=b"")


def test_bytes_after_head_are_kept() -> None:
    assert read(b"HTTP/1.0 200\r\n\r\nINFO {}").rest == b"INFO {}"


@pytest.mark.parametrize(
    "data",
    [
        b"INFO {}\r\n\r\n",
        b"INFO {}\r\n",
        b"",
        b"HTTP/2 200\r\n\r\n",
        b"HTTP/1.1 abc\r\n\r\n",
        b"HTTP/1.1 200\r\nfield\r\n\r\n",
        b"HTTP/1.1 200\r\n" + b"a" * HEAD_BYTES_MAX,
    ],
)
def test_malformed_response_is_rejected(data: bytes) -> None:
    with pytest.raises(HttpError):
        tunnel().receive(data)


def make_response(**fields: str) -> HttpResponse:
    defaults = {"upgrade": "websocket", "connection": "Upgrade", "sec-websocket-accept": ACCEPT}
    return HttpResponse(
        status=101, reason="", headers=defaults | {k.replace("_", "-"): v for k, v in fields.items()}, rest=b""
    )


def test_valid_upgrade_is_accepted() -> None:
    assert validate_upgrade(make_response(), key=KEY, compress=True, no_masking=False) == UpgradeResult(
        compress=False, no_masking=False
    )


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (HttpResponse(status=404, reason="Not Found", headers={}, rest=b""), "404 Not Found"),
        (make_response(upgrade="h2c"), "not a WebSocket upgrade"),
        (make_response(connection="close"), "not a WebSocket upgrade"),
        (make_response(sec_websocket_accept="x"), "invalid Sec-WebSocket-Accept"),
        (make_response(sec_websocket_extensions="permessage-deflate"), "was not requested"),
    ],
)
def test_invalid_upgrade_is_rejected(response: HttpResponse, reason: str) -> None:
    with pytest.raises(HttpError, match=f"websocket handshake failed: .*{reason}"):
        validate_upgrade(response, key=KEY, compress=True, no_masking=False)


def test_tunnel_request_includes_credentials() -> None:
    plain = b"CONNECT h:1 HTTP/1.1\r\nHost: h:1\r\n\r\n"
    assert tunnel_exchange("h:1", username="", password="").request == plain
    assert b"Proxy-Authorization: Basic dTpw\r\n" in tunnel_exchange("h:1", username="u", password="p").request


def test_interim_response_is_skipped() -> None:
    assert read(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n").status == 200


def test_path_is_percent_encoded() -> None:
    exchange = upgrade_exchange("h:1", path="/é%20a", key=KEY, compress=False, no_masking=False)
    assert exchange.request.startswith(b"GET /%C3%A9%20a/leafnode HTTP/1.1\r\n")
