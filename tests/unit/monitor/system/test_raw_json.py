"""Tests for splitting, joining and indenting raw JSON."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.monitor.system.raw_json import indent_json, join_object, split_object

STRINGS = st.text(st.characters(codec="utf-8"))
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | STRINGS | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner) | st.dictionaries(STRINGS, inner),
)


@given(st.dictionaries(STRINGS, VALUES))
def test_indent_split_and_join_preserve_value(value: dict[str, Any]) -> None:
    text = json.dumps(value).encode()
    assert json.loads(indent_json(text)) == json.loads(join_object(split_object(text))) == value


def test_indent_keeps_empty_containers_inline() -> None:
    formatted = indent_json(b'{"a":1,"b":[],"c":{},"d":[true,null,{"e":"f"}]}')
    assert formatted.decode() == (
        '{\n  "a": 1,\n  "b": [],\n  "c": {},\n  "d": [\n    true,\n    null,\n    {\n      "e": "f"\n    }\n  ]\n}'
    )
    assert indent_json(b'{"a":{"b":0}}', indent=3) == b'{\n   "a": {\n      "b": 0\n   }\n}'


def test_numbers_and_escapes_are_preserved() -> None:
    assert (
        indent_json(b'[1e+22,12345678901234567890123,"\\u003c"]', indent=0)
        == b'[1e+22, 12345678901234567890123, "\\u003c"]'
    )


@pytest.mark.parametrize("text", [b"", b"[1]", b'{"a":', b"null"])
def test_split_rejects_non_objects(text: bytes) -> None:
    with pytest.raises(ValueError):
        split_object(text)
