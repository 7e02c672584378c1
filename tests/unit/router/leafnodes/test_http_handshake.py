"""HTTP proxy CONNECT and WebSocket upgrade on the client side."""

from __future__ import annotations

import pytest

from services.router.leafnodes.http_handshake import (
    HEAD_BYTES_MAX,
    HttpResponse,
    HttpResponseError,
    ResponseParser,
    UpgradeResult,
    encode_tunnel_request,
    encode_upgrade_request,
    validate_upgrade,
)
from services.router.websocket.upgrade import UpgradeAccepted, UpgradeKind, UpgradeMachine, upgrade_rules
from services.shared.config.options.websocket import WebsocketOptions

KEY = "AAECAwQFBgcICQoLDA0ODw=="


def read(data: bytes) -> HttpResponse:
    response = ResponseParser().receive(data)
    assert response is not None
    return response


@pytest.mark.parametrize("compression", [True, False])
@pytest.mark.parametrize("compress", [True, False])
@pytest.mark.parametrize("no_masking", [True, False])
def test_upgrade_round_trips_with_own_listener(compression: bool, compress: bool, no_masking: bool) -> None:
    rules = upgrade_rules(WebsocketOptions(compression=compression), tls=False, leafnodes=True)
    request = encode_upgrade_request("h:1", path="/a", key=KEY, compress=compress, no_masking=no_masking)
    accepted = UpgradeMachine(rules).receive(request)
    assert isinstance(accepted, UpgradeAccepted) and accepted.kind is UpgradeKind.LEAFNODE
    negotiated = validate_upgrade(read(accepted.response), key=KEY, compress=compress, no_masking=no_masking)
    assert negotiated == UpgradeResult(compress=compress and compression, no_masking=no_masking)


def test_byte_by_byte_response() -> None:
    data = b"HTTP/1.1 200 Connection established\r\nA: b\r\n\r\n"
    reader = ResponseParser()
    responses = [reader.receive(data[index : index + 1]) for index in range(len(data))]
    assert set(responses[:-1]) == {None}
    assert responses[-1] == HttpResponse(status=200, reason="Connection established", headers={"a": "b"}, rest=b"")


def test_bytes_after_head_are_kept() -> None:
    assert read(b"HTTP/1.0 200\r\n\r\nINFO {}").rest == b"INFO {}"


@pytest.mark.parametrize(
    "data",
    [
        b"INFO {}\r\n\r\n",
        b"HTTP/2 200\r\n\r\n",
        b"HTTP/1.1 abc\r\n\r\n",
        b"HTTP/1.1 200\r\nfield\r\n\r\n",
        b"HTTP/1.1 200\r\n" + b"a" * HEAD_BYTES_MAX,
    ],
)
def test_malformed_response_is_rejected(data: bytes) -> None:
    with pytest.raises(HttpResponseError):
        ResponseParser().receive(data)


def make_response(**fields: str) -> HttpResponse:
    accept = "cVLyoF9OxGSDBpAyKYZZY5q0b3U="
    defaults = {"upgrade": "websocket", "connection": "Upgrade", "sec-websocket-accept": accept}
    return HttpResponse(
        status=101, reason="", headers=defaults | {k.replace("_", "-"): v for k, v in fields.items()}, rest=b""
    )


@pytest.mark.parametrize(
    "response",
    [
        HttpResponse(status=404, reason="Not Found", headers={}, rest=b""),
        make_response(upgrade="h2c"),
        make_response(connection="close"),
        make_response(sec_websocket_accept="x"),
        make_response(sec_websocket_extensions="permessage-deflate"),
    ],
)
def test_invalid_upgrade_is_rejected(response: HttpResponse) -> None:
    with pytest.raises(HttpResponseError, match="websocket handshake failed"):
        validate_upgrade(response, key=KEY, compress=True, no_masking=False)


def test_tunnel_request_includes_credentials() -> None:
    plain = b"CONNECT h:1 HTTP/1.1\r\nHost: h:1\r\n\r\n"
    assert encode_tunnel_request("h:1", username="", password="") == plain
    assert b"Proxy-Authorization: Basic dTpw\r\n" in encode_tunnel_request("h:1", username="u", password="p")
