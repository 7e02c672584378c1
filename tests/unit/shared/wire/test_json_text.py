"""JSON encoding."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.wire.json_text import encode_json, json_number

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


@given(VALUES)
def test_both_encoders_round_trip(value: Any) -> None:
    try:
        json.dumps(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        return  # Lone surrogates cannot be encoded as UTF-8.
    assert json.loads(encode_json(value)) == json.loads(encode_json(value)) == value


def test_html_characters_are_escaped() -> None:
    value, text = {"a": "<>&\u2028\u2029µ"}, '{"a":"\\u003c\\u003e\\u0026\\u2028\\u2029µ"}'.encode()
    assert encode_json(value) == encode_json(value) == text


def test_lone_surrogate_is_replaced() -> None:
    assert encode_json({"name": "a\ud800"}) == encode_json({"name": "a\ud800"}) == b'{"name":"a?"}'


def test_encoded_value_survives_a_lone_surrogate_beside_it() -> None:
    value = {"name": "\ud800", "state": msgspec.Raw(b'{"a":1}')}
    assert encode_json(value) == b'{"name":"?","state":{"a":1}}'


@pytest.mark.parametrize(("value", "text"), [(2.0, b"2"), (0.5, b"0.5"), (-0.25, b"-0.25")])
def test_whole_floats_have_no_fraction(value: float, text: bytes) -> None:
    assert encode_json(json_number(value)) == text


@pytest.mark.parametrize("write", [encode_json, encode_json])
def test_unsupported_type_raises(write: Callable[[object], bytes]) -> None:
    with pytest.raises(TypeError):
        write({"a": object()})
