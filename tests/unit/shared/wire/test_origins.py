"""Origin header parsing and matching."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.wire.origins import Origin, OriginPolicy, origin_policy, parse_origin


def check(policy: OriginPolicy, origin: str, *, host: str = "h", tls: bool = False) -> str | None:
    return policy.check(origin, host_header=host, tls=tls)


SAME = origin_policy(same_origin=True, allowed_origins=())
LISTED = origin_policy(
    same_origin=False,
    allowed_origins=("http://a.com", "http://b.com:8080", "https://C.com", "http://[::1]:90", "http://b.com"),
)


@pytest.mark.parametrize(
    ("text", "origin"),
    [
        ("http://a.com", Origin(scheme="http", host="a.com", port=80)),
        ("HTTPS://A.com/path?q", Origin(scheme="https", host="a.com", port=443)),
        ("http://user@a.com:81", Origin(scheme="http", host="a.com", port=81)),
        ("http://[::1]:90", Origin(scheme="http", host="::1", port=90)),
    ],
)
def test_parse_origin(text: str, origin: Origin) -> None:
    assert parse_origin(text) == origin


@pytest.mark.parametrize(
    "text", ["", "null", "a.com", "//a.com", "/abs", "http://", "http://a.com:x", "http://a.com:", "ftp://a.com", "*"]
)
def test_invalid_origin_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_origin(text)


@pytest.mark.parametrize(
    ("host", "origin", "tls", "same"),
    [
        ("h", "http://h", False, True),
        ("h", "http://h:80", False, True),
        ("H:80", "http://h", False, True),
        ("h:8080", "http://h:8080", False, True),
        ("[::1]", "http://[::1]", False, True),
        ("h", "https://h", True, True),
        ("h:443", "https://h", True, True),
        ("h:8080", "http://h", False, False),
        ("h", "https://h:80", False, False),
        ("h:443", "https://h", False, False),
        ("h", "http://h:443", True, False),
        ("h:", "http://h", False, False),
        ("h:x", "http://h", False, False),
        ("h", "http://hh", False, False),
        ("h", "null", False, False),
    ],
)
def test_same_origin_compares_scheme_host_and_port(host: str, origin: str, tls: bool, same: bool) -> None:
    assert (check(SAME, origin, host=host, tls=tls) is None) is same


@pytest.mark.parametrize(
    ("origin", "allowed"),
    [
        ("http://a.com", True),
        ("http://A.com:80/", True),
        ("http://b.com:8080", True),
        ("http://b.com", True),
        ("https://c.com:443", True),
        ("http://[::1]:90", True),
        ("https://a.com", False),
        ("https://a.com:80", False),
        ("http://a.com:81", False),
        ("http://c.com:443", False),
        ("http://a.com.evil.example", False),
        ("http://a.com, http://b.com", False),
    ],
)
def test_allowed_origins_require_exact_match(origin: str, allowed: bool) -> None:
    assert (check(LISTED, origin) is None) is allowed


def test_both_rules_must_hold_when_both_are_configured() -> None:
    policy = origin_policy(same_origin=True, allowed_origins=("http://a.com",))
    assert check(policy, "http://a.com", host="a.com") is None
    assert check(policy, "http://a.com", host="h") == "not same origin"
    assert check(policy, "http://h", host="h") == "not in the allowed list"


def test_missing_origin_or_empty_policy_passes() -> None:
    assert check(SAME, "") is None
    assert check(LISTED, "") is None
    assert check(origin_policy(same_origin=False, allowed_origins=()), "garbage") is None


@given(st.text(), st.text())
def test_arbitrary_headers_are_rejected_without_raising(origin: str, host: str) -> None:
    if origin:
        policy = origin_policy(same_origin=True, allowed_origins=("http://only.example",))
        assert check(policy, origin, host=host) is not None
