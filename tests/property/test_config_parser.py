"""Property tests for the configuration parser."""

from __future__ import annotations

import json
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.syntax.digest import config_digest
from natsfleet.shared.config.syntax.json_lexer import is_json_object
from natsfleet.shared.config.syntax.parser import parse
from natsfleet.shared.config.syntax.values import ConfigMap, Value

TOKENS = [
    "a",
    "listen",
    ":",
    "=",
    "{",
    "}",
    "[",
    "]",
    ",",
    "\n",
    " ",
    '"',
    "'",
    "(",
    ")",
    "#",
    "//",
    "$a",
    "$",
    "include",
    "1",
    "1k",
    "-1",
    "true",
    "1.5",
    "2024-01-02T03:04:05Z",
    "\\x41",
    "\t",
    "\x00",
    "é",
    "\udc80",
]
JSON_TOKENS = [
    "{",
    "}",
    "[",
    "]",
    ",",
    ":",
    '"k":',
    '"s"',
    '"',
    "\\",
    "1",
    "0",
    ".5",
    "e3",
    "-",
    "null",
    " ",
    "[1]",
    "{}",
]
KEY = st.text(st.characters(codec="ascii", categories=["L", "N"]), min_size=1, max_size=8)
TEXT = st.text(st.characters(codec="utf-8", min_codepoint=1), max_size=8)
TREE = st.recursive(
    st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.floats(-1e15, 1e15) | TEXT,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=12,
)


def no_file(path: str) -> Any:
    """Fail every include."""
    raise FileNotFoundError(2, "no such file", path)


def read(text: str) -> ConfigMap:
    """Parse a configuration string."""
    return parse(text, file="test.conf", environ={"a": "1"}, read_file=no_file)


def plain(value: Any) -> Any:
    """Strip source positions from parsed values."""
    data = value.data if isinstance(value, Value) else value
    if isinstance(data, dict):
        return {key: plain(item) for key, item in data.items()}
    return [plain(item) for item in data] if isinstance(data, list) else data


@given(st.lists(st.sampled_from(TOKENS), max_size=30).map("".join))
def test_arbitrary_text_parses_or_raises_config_error(text: str) -> None:
    try:
        read(text)
    except ConfigError as error:
        assert str(error)


@given(
    st.dictionaries(TEXT, TREE, max_size=5),
    st.booleans(),
    st.sampled_from([None, 0, 2, "\t"]),
    st.sampled_from([(",", ":"), (", ", ": "), ("\r\n,", " :\r\n")]),
)
def test_json_round_trips(tree: dict[str, Any], ensure_ascii: bool, indent: Any, separators: tuple[str, str]) -> None:
    assert plain(read(json.dumps(tree, ensure_ascii=ensure_ascii, indent=indent, separators=separators))) == tree


@given(st.lists(st.sampled_from(JSON_TOKENS), max_size=12).map("".join))
def test_json_is_recognized_as_by_the_standard_library(inner: str) -> None:
    text = f'{{"a":{inner}}}'
    try:
        json.loads(text)
    except ValueError:
        assert not is_json_object(text)
    else:
        assert is_json_object(text)


@given(st.dictionaries(KEY, st.integers(0, 999), min_size=1, max_size=5))
def test_digest_ignores_order_and_layout(tree: dict[str, int]) -> None:
    spread = "\n".join(f"'{key}' = {value}  # a comment" for key, value in reversed(tree.items()))
    assert config_digest(read(json.dumps(tree))) == config_digest(read(spread))
