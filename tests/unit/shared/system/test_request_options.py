"""Parsing of system request options, and server filters."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from natsfleet.router.monitoring.pages.connz import ConnzOptions
from natsfleet.shared.system.requests import OptionsError, RequestOptions, parse_request_options
from natsfleet.shared.system.server_info import ServerInfo


def read(body: bytes) -> dict[str, Any]:
    return msgspec.to_builtins(parse_request_options(body, ConnzOptions))


@pytest.mark.parametrize("body", [b"", b"{}", b"null", b'{"unknown":1}', b'{"auth":null}'])
def test_empty_request_has_no_options(body: bytes) -> None:
    assert read(body) == {}


def test_known_fields_are_parsed() -> None:
    options = read(b'{"sort":"cid","auth":true,"limit":-1,"cid":18446744073709551615,"tags":["a"],"more":[]}')
    assert options == {"sort": "cid", "auth": True, "limit": -1, "cid": 18446744073709551615, "tags": ["a"]}


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"{", "unexpected end of JSON input"),
        (b"  ", "unexpected end of JSON input"),
        (b"xyz", "invalid character 'x' looking for beginning of value"),
        (b"{'a':1}", "invalid character '\\'' looking for beginning of object key string"),
        (b'{"a" 1}', "invalid character '1' after object key"),
        (b'{"a":1 2}', "invalid character '2' after object key:value pair"),
        (b"{} x", "invalid character 'x' after top-level value"),
        (b"[]", "json: cannot unmarshal array into Go value of type server.ConnzEventOptions"),
        (b"7", "json: cannot unmarshal number into Go value of type server.ConnzEventOptions"),
        (b'{"limit":"a"}', "json: cannot unmarshal string into Go struct field ConnzEventOptions.limit of type int"),
        (b'{"auth":1}', "json: cannot unmarshal number into Go struct field ConnzEventOptions.auth of type bool"),
        (b'{"cid":-1}', "json: cannot unmarshal number -1 into Go struct field ConnzEventOptions.cid of type uint64"),
        (
            b'{"sort":[]}',
            "json: cannot unmarshal array into Go struct field ConnzEventOptions.sort of type server.SortOpt",
        ),
    ],
)
def test_errors_match_go(body: bytes, text: str) -> None:
    with pytest.raises(OptionsError) as error:
        read(body)
    assert str(error.value) == text


@pytest.mark.parametrize("body", [b"[" * 100_000, b'{"a":' * 100_000, b"9" * 100_000, b"\xff\xfe", b" " * (2 << 20)])
def test_pathological_requests_are_rejected(body: bytes) -> None:
    with pytest.raises(OptionsError):
        read(body)


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, True),
        ({"server_name": "n"}, True),
        ({"server_name": "n1", "exact_match": True}, True),
        ({"server_name": "n", "exact_match": True}, False),
        ({"host": "127"}, True),
        ({"host": "10."}, False),
        ({"cluster": "C"}, True),
        ({"cluster": "D"}, False),
        ({"tags": ["AZ:1"]}, True),
        ({"tags": ["az:1", "x"]}, False),
        ({"domain": "hub"}, True),
        ({"domain": "hu"}, False),
    ],
)
def test_server_filters(filters: dict[str, Any], expected: bool) -> None:
    server = {"name": "n1", "cluster": "C1", "host": "127.0.0.1", "tags": ("az:1", "ssd"), "domain": "hub"}
    assert RequestOptions(**filters).selects(ServerInfo(**server, id="", metadata={})) is expected
