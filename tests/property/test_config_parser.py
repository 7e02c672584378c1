"""Property tests for the configuration parser."""

from __future__ import annotations

import json
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from services.shared.config.errors import ConfigError
from services.shared.config.syntax.digest import config_digest
from services.shared.config.syntax.parser import ConfigMap, Value, parse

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
KEY = st.text(st.characters(codec="ascii", categories=["L", "N"]), min_size=1, max_size=8)
PLAIN = st.text(st.characters(codec="utf-8", categories=["L"]), max_size=8)
TREE = st.recursive(
    st.booleans() | st.integers(-(2**63), 2**63 - 1) | PLAIN,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(KEY, inner, max_size=4),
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


@given(st.dictionaries(KEY, TREE, max_size=5))
def test_indented_json_round_trips(tree: dict[str, Any]) -> None:
    """The JSON is indented because nats-server does not parse a number directly before a bracket as a number."""
    assert plain(read(json.dumps(tree, ensure_ascii=False, indent=1))) == tree


@given(st.dictionaries(KEY, st.integers(0, 999), min_size=1, max_size=5))
def test_digest_ignores_order_and_layout(tree: dict[str, int]) -> None:
    spread = "\n".join(f"'{key}' = {value}  # a comment" for key, value in reversed(tree.items()))
    assert config_digest(read(json.dumps(tree))) == config_digest(read(spread))
