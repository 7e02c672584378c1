"""Tests for parsing monitoring query parameters, including the exact error messages."""

from __future__ import annotations

import pytest

from natsfleet.monitor.web import query
from natsfleet.monitor.web.query import QueryError


@pytest.mark.parametrize("text", ["1", "t", "T", "TRUE", "true", "True"])
def test_true_boolean_spellings(text: str) -> None:
    assert query.parse_bool({"auth": text}, "auth")


@pytest.mark.parametrize("text", ["", "0", "f", "F", "FALSE", "false", "False"])
def test_false_boolean_spellings(text: str) -> None:
    assert not query.parse_bool({"auth": text}, "auth")


@pytest.mark.parametrize(
    ("params", "text"),
    [
        ({"subs": "foo"}, "Error decoding boolean for 'subs': strconv.ParseBool: parsing \"foo\": invalid syntax"),
        ({"auth": "tRUE"}, "Error decoding boolean for 'auth': strconv.ParseBool: parsing \"tRUE\": invalid syntax"),
        ({"offset": "a"}, "Error decoding int for 'offset': strconv.Atoi: parsing \"a\": invalid syntax"),
        (
            {"limit": "9" * 20},
            f"Error decoding int for 'limit': strconv.Atoi: parsing \"{'9' * 20}\": value out of range",
        ),
        ({"limit": "٣"}, "Error decoding int for 'limit': strconv.Atoi: parsing \"٣\": invalid syntax"),
        ({"cid": "-1"}, "Error decoding uint64 for 'cid': strconv.ParseUint: parsing \"-1\": invalid syntax"),
        ({"state": "foo"}, "Error decoding state for foo"),
        (
            {"auth": "x", "subs": "y"},
            "Error decoding boolean for 'auth': strconv.ParseBool: parsing \"x\": invalid syntax",
        ),
    ],
)
def test_invalid_parameter_errors_match_nats_server(params: dict[str, str], text: str) -> None:
    with pytest.raises(QueryError) as error:
        query.parse_connz(params)
    assert str(error.value) == text


@pytest.mark.parametrize(("state", "number"), [("", 0), ("OPEN", 0), ("closed", 1), ("any", 2), ("All", 2)])
def test_parse_connection_state(state: str, number: int) -> None:
    assert query.parse_state({"state": state}) == number


def test_parse_subs_detail() -> None:
    assert query.parse_subscriptions({"subs": "DETAIL"}) == {"subscriptions": True, "subscriptions_detail": True}
    assert query.parse_subscriptions({"subs": "1"}) == {"subscriptions": True}


def test_parse_full_connz_query() -> None:
    params = {"sort": "subs", "cid": "+1"[1:], "limit": "+3", "offset": "-2", "acc": "A", "user": "u", "unknown": "?"}
    options = query.parse_connz(params)
    assert (options["sort"], options["cid"], options["limit"], options["offset"]) == ("subs", 1, 3, -2)
    assert (options["acc"], options["user"], options["auth"]) == ("A", "u", False)
