"""Response envelopes of system requests."""

from __future__ import annotations

import gzip
import itertools
import json
from functools import partial
from typing import Any

import pytest

from natsfleet.router.monitoring.connection_endpoints import CidOptions
from natsfleet.router.monitoring.pages.connz import ConnzOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.system.requests import (
    ANONYMOUS,
    DONE,
    Endpoint,
    EndpointError,
    Requester,
    RequestOptions,
    SystemServices,
    encode_response,
)
from natsfleet.shared.system.server_info import server_info


@pytest.fixture
def services() -> SystemServices:
    options = Options(host="127.0.0.1", server_tags=("az:1",), server_metadata={"rack": "r1"})
    info = server_info(options, Identity(server_id="NID", server_name="n1", xkey=""))
    return SystemServices(info, wall_ns=lambda: 1_000_000_000, next_seq=partial(next, itertools.count(1)))


def call(services: SystemServices, endpoint: Endpoint, body: bytes = b"", requester: Requester = ANONYMOUS) -> Any:
    text = services.handle(endpoint, body, requester)
    return None if text is None else json.loads(text)


def test_response_includes_server_info(services: SystemServices) -> None:
    response = call(services, Endpoint(lambda *_: {"a": 1}, RequestOptions))
    assert list(response) == ["server", "data"]
    assert list(response["server"]) == [
        "name",
        "host",
        "id",
        "ver",
        "tags",
        "metadata",
        "feature_flags",
        "jetstream",
        "flags",
        "seq",
        "time",
    ]
    assert (response["server"]["name"], response["server"]["seq"], response["data"]) == ("n1", 1, {"a": 1})


def test_responses_have_sequence_numbers(services: SystemServices) -> None:
    endpoint = Endpoint(lambda *_: 0, RequestOptions)
    assert [call(services, endpoint)["server"]["seq"] for _ in range(3)] == [1, 2, 3]


def test_endpoint_error_returns_500(services: SystemServices) -> None:
    def fail(options, requester) -> Any:
        raise EndpointError("invalid sorting option: zz")

    response = call(services, Endpoint(fail, RequestOptions))
    assert list(response) == ["server", "data", "error"]
    assert response["error"] == {"code": 500, "description": "invalid sorting option: zz"}


def test_malformed_request_returns_400(services: SystemServices) -> None:
    response = call(services, Endpoint(lambda *_: 0, RequestOptions), b"{")
    assert list(response) == ["server", "error"]
    assert response["error"] == {"code": 400, "description": "unexpected end of JSON input"}


def test_filtered_request_gets_no_response(services: SystemServices) -> None:
    assert call(services, Endpoint(lambda *_: 0, RequestOptions), b'{"server_name":"other"}') is None


def test_handler_can_suppress_response(services: SystemServices) -> None:
    assert call(services, Endpoint(lambda *_: None, RequestOptions)) is None
    assert call(services, Endpoint(lambda *_: None, RequestOptions, wrapper="")) is None


def test_bare_endpoint_skips_filters_and_envelope(services: SystemServices) -> None:
    assert call(
        services, Endpoint(lambda *_: {"id": "NID"}, RequestOptions, wrapper=""), b'{"server_name":"other"}'
    ) == {"id": "NID"}


def test_handler_receives_options_and_requester(services: SystemServices) -> None:
    def echo(options, requester) -> Any:
        return [options, requester.account, requester.is_trusted]

    endpoint = Endpoint(echo, ConnzOptions)
    response = call(services, endpoint, b'{"limit":3,"host":"127"}', Requester(account="APP", is_trusted=True))
    assert response["data"] == [{"limit": 3, "host": "127"}, "APP", True]


def test_done_response_has_no_data(services: SystemServices) -> None:
    assert list(call(services, Endpoint(lambda *_: DONE, RequestOptions))) == ["server"]


def test_body_is_ignored_without_reads_body(services: SystemServices) -> None:
    endpoint = Endpoint(lambda options, _: options, RequestOptions, reads_body=False)
    assert call(services, endpoint, b'{"server_name":"other"')["data"] == {}


@pytest.mark.parametrize("body", [b"", b"{", b"[]", b'{"cid":"a"}'])
def test_invalid_required_body_gets_no_response(services: SystemServices, body: bytes) -> None:
    endpoint = Endpoint(lambda *_: DONE, CidOptions, needs_body=True)
    assert call(services, endpoint, body) is None


def test_gzip_response() -> None:
    sent = encode_response(b"text", request_headers=b"NATS/1.0\r\nAccept-Encoding: br, gzip\r\n\r\n")
    assert sent["headers"] == b"NATS/1.0\r\nContent-Encoding: gzip\r\n\r\n"
    assert gzip.decompress(sent["body"]) == b"text"


@pytest.mark.parametrize(
    ("headers", "expected"),
    [
        (b"NATS/1.0\r\naccept-encoding: br\r\n\r\n", b"NATS/1.0\r\nContent-Encoding: identity\r\n\r\n"),
        (b"NATS/1.0\r\nOther: gzip\r\n\r\n", b""),
        (b"", b""),
    ],
)
def test_other_encodings_are_uncompressed(headers: bytes, expected: bytes) -> None:
    assert encode_response(b"text", request_headers=headers) == {"headers": expected, "body": b"text"}
