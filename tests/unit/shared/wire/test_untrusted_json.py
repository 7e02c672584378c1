"""The limits and replacements of the decoder for untrusted JSON."""

from __future__ import annotations

import json
import sys
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.wire.untrusted_json import DEPTH_MAX, InvalidJsonError, decode_json, parse_json

both_decoders = pytest.mark.parametrize(
    "decode", [parse_json, partial(decode_json, kind=object)], ids=["untyped", "typed"]
)


@both_decoders
@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (rb"a\ud83d", "a\ufffd"),
        (rb"\uDE00\uD83D", "\ufffd\ufffd"),
        (rb"\ud83d\ud83d\ude00", "\ufffd\U0001f600"),
        (rb"\ud83d\u0041", "\ufffdA"),
        (rb"\\ud83d", "\\ud83d"),
        (rb"\\\ud83d", "\\\ufffd"),
        (rb"\ud7ff", "\ud7ff"),
        (b"\xff", "\ufffd"),
        (b"\xed\xa0\x80", "\ufffd" * 3),
        (b"\xf0\x9f\x98 \xc3\xa9", "\ufffd" * 3 + " é"),
    ],
)
def test_invalid_text_is_replaced_in_keys_and_values(decode, content, expected):
    assert decode(b'{"%s":"%s"}' % (content, content)) == {expected: expected}


@both_decoders
@pytest.mark.parametrize(("opening", "closing"), [(b"[", b"]"), (b'{"a":', b"}"), (rb'["\\",', rb',"\"]"]')])
def test_nesting_is_limited(decode, opening, closing):
    assert decode(opening * DEPTH_MAX + b"1" + closing * DEPTH_MAX)
    for depth in (DEPTH_MAX + 1, 100_000):
        with pytest.raises(InvalidJsonError, match="nested more than 256 levels"):
            decode(opening * depth + b"1" + closing * depth)


@both_decoders
@given(st.lists(st.text(alphabet='[]{}"\\a', max_size=6), max_size=4))
def test_brackets_in_strings_do_not_count_as_nesting(decode, strings):
    value = "[" * 1000
    for _ in range(DEPTH_MAX):
        value = [*strings, value]
    assert decode(json.dumps(value).encode()) == value
    with pytest.raises(InvalidJsonError, match="nested"):
        decode(json.dumps([value]).encode())


@both_decoders
def test_size_is_limited(decode):
    assert decode(b"[1, 2]", bytes_max=6) == [1, 2]
    with pytest.raises(InvalidJsonError, match="6 bytes exceeds the limit of 5"):
        decode(b"[1, 2]", bytes_max=5)


@both_decoders
@pytest.mark.parametrize(
    "text", [b"", b"NaN", b"[-Infinity]", b"9" * 5000, b"\xff", b"\xef\xbb\xbf{}", "{}".encode("utf-16"), b'"\\ud8']
)
def test_every_failure_has_one_type(decode, text):
    with pytest.raises(InvalidJsonError):
        decode(text)


def test_a_value_of_another_type_is_named():
    with pytest.raises(InvalidJsonError, match="Expected `int`, got `str`"):
        decode_json(b'["1"]', list[int])


def test_numbers_stay_finite():
    assert parse_json(b"[1e999, -1e999, 0.5]") == [sys.float_info.max, -sys.float_info.max, 0.5]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b'{"a":', "unexpected end of JSON input"),
        (b'{"a":"b', "unexpected end of JSON input"),
        (b'{"a":1, }', "invalid character '}' looking for beginning of object key string"),
        (b"{}'", "invalid character '\\'' after top-level value"),
    ],
)
def test_syntax_errors_have_the_wording_of_nats_server(text, message):
    with pytest.raises(InvalidJsonError) as failure:
        parse_json(text)
    assert str(failure.value) == message
