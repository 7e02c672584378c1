"""CONNECT parsing matches nats-server and rejects malformed input cleanly."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.router.auth.connect_options import DEFAULT_CONNECT_OPTIONS, ConnectOptions, parse_connect_options
from natsfleet.router.auth.errors import MalformedConnectError

STRINGS = {
    "name": "name",
    "lang": "lang",
    "version": "version",
    "user": "user",
    "pass": "password",
    "auth_token": "auth_token",
    "jwt": "jwt",
    "sig": "sig",
    "nkey": "nkey",
    "proxy_sig": "proxy_sig",
    "account": "account",
}
FLAGS = ("verbose", "pedantic", "echo", "tls_required", "headers", "no_responders", "new_account")

connect_fields = st.fixed_dictionaries(
    {},
    optional={name: st.text() for name in STRINGS}
    | {name: st.booleans() for name in FLAGS}
    | {"protocol": st.integers(-5, 5)},
)
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)


def test_empty_connect_uses_defaults() -> None:
    assert parse_connect_options(b"{}") == DEFAULT_CONNECT_OPTIONS
    assert (DEFAULT_CONNECT_OPTIONS.verbose, DEFAULT_CONNECT_OPTIONS.pedantic, DEFAULT_CONNECT_OPTIONS.echo) == (
        True,
        True,
        True,
    )
    assert (
        DEFAULT_CONNECT_OPTIONS.headers,
        DEFAULT_CONNECT_OPTIONS.no_responders,
        DEFAULT_CONNECT_OPTIONS.protocol,
    ) == (False, False, 0)


def test_parses_go_client_connect() -> None:
    line = (
        b'{"verbose":false,"pedantic":false,"user":"alice","pass":"secret","tls_required":false,"name":"svc",'
        b'"lang":"go","version":"1.38.0","protocol":1,"echo":true,"headers":true,"no_responders":true}'
    )
    assert parse_connect_options(line) == ConnectOptions(
        verbose=False,
        pedantic=False,
        user="alice",
        password="secret",
        name="svc",
        lang="go",
        version="1.38.0",
        protocol=1,
        headers=True,
        no_responders=True,
    )


@pytest.mark.parametrize(
    "line",
    [
        b'{"USER":"a"}',
        b'{"User":"a"}',
        '{"uſer":"a"}'.encode(),
        b' {"user" : "a"}\t',
        b'{"user":"a","zz":1e400,"y":[{}]}',
    ],
)
def test_names_ignore_case_and_unknown_fields_are_skipped(line: bytes) -> None:
    assert parse_connect_options(line).user == "a"


def test_null_leaves_field_unchanged() -> None:
    assert parse_connect_options(b'{"user":null,"verbose":null}') == DEFAULT_CONNECT_OPTIONS
    assert parse_connect_options(b"null") == DEFAULT_CONNECT_OPTIONS
    assert parse_connect_options(b'{"user":"a","USER":null}').user == "a"


def test_second_connect_merges_over_first() -> None:
    first = parse_connect_options(b'{"user":"a","pass":"b","verbose":false,"headers":true}')
    second = parse_connect_options(b'{"user":"c","verbose":true}', previous=first)
    assert second == ConnectOptions(user="c", password="b", verbose=True, headers=True)
    assert parse_connect_options(b"null", previous=first) is first


@pytest.mark.parametrize(
    "line",
    [
        b"",
        b"[]",
        b"3",
        b'"a"',
        b"true",
        b"{]",
        b'{"user":1}',
        b'{"user":["a"]}',
        b'{"verbose":1}',
        b'{"verbose":"true"}',
        b'{"protocol":true}',
        b'{"protocol":1.0}',
        b'{"protocol":1e0}',
        b'{"protocol":"1"}',
        b'{"protocol":99999999999999999999}',
        b'{"user":"a"} x',
        b'{"user":"a"}{}',
        b'{"name":"\t"}',
        b'{"zz":NaN}',
        b'{"zz":-Infinity}',
        b"\x0c{}",
        b"\xef\xbb\xbf{}",
        b"{'user':'a'}",
        b'{"z":' + b"[" * 100_000,
        b'{"z":' + b"9" * 10_000 + b"}",
    ],
)
def test_malformed_connect_is_rejected(line: bytes) -> None:
    with pytest.raises(MalformedConnectError):
        parse_connect_options(line)


def test_invalid_unicode_is_replaced() -> None:
    assert parse_connect_options(b'{"name":"a\xff"}').name == "a\ufffd"
    assert parse_connect_options(rb'{"name":"a\ud800"}').name == "a\ufffd"
    assert parse_connect_options(rb'{"name":"\ud83d\ude00"}').name == "\U0001f600"


def test_repr_hides_secrets() -> None:
    options = parse_connect_options(
        b'{"pass":"p4ss","auth_token":"t0ken","jwt":"j.w.t","sig":"s1g","proxy_sig":"pr0xy"}'
    )
    for secret in ("p4ss", "t0ken", "j.w.t", "s1g", "pr0xy"):
        assert secret not in repr(options)


@given(connect_fields)
def test_all_fields_round_trip(sent: dict[str, Any]) -> None:
    options = parse_connect_options(json.dumps(sent).encode())
    expected = {STRINGS.get(name, name): value for name, value in sent.items()}
    assert options == ConnectOptions(**expected)


@given(connect_fields, connect_fields)
def test_two_connects_equal_their_merge(one: dict[str, Any], two: dict[str, Any]) -> None:
    first = parse_connect_options(json.dumps(one).encode())
    both = parse_connect_options(json.dumps(two).encode(), previous=first)
    assert both == parse_connect_options(json.dumps(one | two).encode())


@given(st.dictionaries(st.sampled_from([*STRINGS, *FLAGS, "protocol", "other"]), json_values) | json_values)
def test_arbitrary_json_parses_or_is_rejected(value: Any) -> None:
    try:
        options = parse_connect_options(json.dumps(value).encode())
    except MalformedConnectError:
        return
    for field_name in options.__struct_fields__:
        assert type(getattr(options, field_name)) is type(getattr(DEFAULT_CONNECT_OPTIONS, field_name))


@given(st.binary(max_size=200))
def test_arbitrary_bytes_parse_or_are_rejected(line: bytes) -> None:
    try:
        parse_connect_options(line)
    except MalformedConnectError:
        pass
