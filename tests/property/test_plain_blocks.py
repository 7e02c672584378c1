"""The fast paths for large configuration files agree with the general ones, on seeded random texts."""

from __future__ import annotations

import json
import random
from typing import Final

import pytest

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.fallbacks import ParsedFile
from natsfleet.shared.config.load import no_drop_ins
from natsfleet.shared.config.schema.permissions import SIMPLE_SUBJECT
from natsfleet.shared.config.syntax import parser, values
from natsfleet.shared.config.syntax.digest import encode_any, encode_unicode
from natsfleet.shared.config.syntax.json_lexer import is_json_object
from natsfleet.shared.config.syntax.lexer import Lexer
from natsfleet.shared.config.syntax.parser import ParseNotes, is_same_data, parse
from natsfleet.shared.config.syntax.values import NESTING_MAX, ConfigMap, Data, Date, Value
from natsfleet.shared.subjects.permission_entries import find_entry_error
from tests.kit.call_counts import count_calls

SEEDS: Final = range(8)
TEXTS_PER_SEED: Final = 500
NEVER: Final = 1 << 60

# Each pair has the plain forms, and those that are unusual or wrong.
Choices = tuple[list[str], list[str]]
KEYS: Final[Choices] = (
    [*"abcdefgh", "Key_1", "$SYS", "a.*.>", "-", "1", '"q"', '"é è"', '"include"', "includes", "password", "jetstream"],
    ["include", "INCLUDE", "'s'", '""', '"a\\u0041"', '"a\nb"', "é", "a\u2003", "a{", 'a"', ",", "/a", "a#"],
)
SEPARATORS: Final[Choices] = ([":", ": ", " = ", "=", " ", "\t: "], ["", "::", ":\n", "\n:", ": # c\n", "\xa0", "= ="])
SCALARS: Final[Choices] = (
    [
        *('"s"', '""', '"é<\u2028>&\x7f\t\x01"', "'r\\\"'", "word", "a.b.>", "*", ">", "aé#b//c", 'a"b', "a:b=c"),
        *(
            "true",
            "OFF",
            "Yes",
            "nul",
            "0",
            "12 ",
            "-3",
            "1KB ",
            "2gi ",
            "1x",
            "1.2.3.4:5",
            "$2a$11$x",
            "$TOP",
            "$BLOCK",
        ),
    ],
    [
        *("null", "1.5", "2.0", "1e3", "1e", "7", "1k", "-", "-a", "-1x", ".5", "1.", "1.2.3x", "9" * 20, "1zb", "9e "),
        *("2024-01-02T03:04:05Z", "1-2", "1٣", '"a\\n"', '"\\u00e9"', '"\\xff"', '"a\nb"', "a\\tb", "a'", "a{", "a["),
        *("$a", "$b", "$ENV", "$MISSING", "$", "(\nx\n)", "/x", "#", '"\udc80"', "", '"inc"', "inc"),
    ],
)
ENDS: Final[Choices] = (
    [",", ", ", " ,\n", "\n", "\r\n", "\r", " # c, }\n", ' // "\n  # é\n', ",\n\n\t"],
    [";", "", " ", ",,", "\n,", "/", " / ", "\f", ",\u2003", " # c"],
)
GAPS: Final[Choices] = (["", " ", "\n  ", "#c\n"], [",", "\v", "/", "}", "]"])
JSON_SCALARS: Final[Choices] = (
    ['"s"', '"é # $a"', '""', "true", "false", "0", "-12", "12 "],
    [
        "null",
        "7",
        "1.5",
        "2.0",
        "1e3",
        "1E3",
        "-0",
        "NaN",
        "Infinity",
        "-Infinity",
        '"\\u003e"',
        '"\\/"',
        "01",
        "9" * 20,
    ],
)
JSON_KEYS: Final[Choices] = ([f'"{key}"' for key in (*"abcdefgh", "é", "include", "jetstream")], ['""', '"\\u0041"'])


class Writer:
    """Writes random texts, in which `oddness` is the share of unusual forms."""

    def __init__(self, rng: random.Random, *, is_json: bool) -> None:
        self._rng = rng
        self._oddness = rng.choice((0, 0.01, 0.03, 0.1))
        self._is_json = is_json

    def _pick(self, choices: Choices, for_json: Choices) -> str:
        return self._rng.choice((for_json if self._is_json else choices)[self._rng.random() < self._oddness])

    def block(self, depth: int, *, is_map: bool) -> str:
        text = ("{" if is_map else "[") + self._gap()
        for left in reversed(range(self._rng.randrange(4))):
            if is_map:
                text += self._pick(KEYS, JSON_KEYS) + self._pick(SEPARATORS, ([":", " : "], [":\n", "\n:", " "]))
            if depth and self._rng.random() < 0.5:
                text += self.block(depth - 1, is_map=self._rng.random() < 0.6)
            else:
                text += self._pick(SCALARS, JSON_SCALARS)
            if left or (not self._is_json and self._rng.random() < 0.3):
                text += self._pick(ENDS, ([",", ", ", ",\n"], ["\n,", "", ",,"]))
        return text + self._gap() + ("}" if is_map else "]")

    def _gap(self) -> str:
        return self._pick(GAPS, (["", " ", "\r\n "], [",", "\f", '"']))

    def file(self) -> str:
        if self._is_json:
            return self.block(3, is_map=True)
        first, second = (self.block(3, is_map=is_map) for is_map in (True, False))
        return f"TOP: 1, BLOCK: {{x: [é, y]}}, a {first}\nb = {second}\nc: $a"


def random_files(seed: int, *, is_json: bool) -> list[str]:
    rng = random.Random(seed)
    return [Writer(rng, is_json=is_json).file() for _ in range(TEXTS_PER_SEED)]


def read(text: str, notes: ParseNotes, *, as_nats_server: bool = False) -> ConfigMap:
    return parse(
        text,
        file="f",
        environ={"ENV": "{e: [1, 2 ]}"},
        read_file=lambda path: b"i: {j: [k]}",
        notes=notes,
        as_nats_server=as_nats_server,
    )


def describe(data: Data) -> object:
    """Return everything that the later stages can observe."""
    if isinstance(data, dict):
        in_order = sorted(data, key=lambda key: data[key].order)
        return in_order, [(key, describe_value(value)) for key, value in data.items()]
    if isinstance(data, list):
        return [describe_value(value) for value in data]
    return type(data), data.text if isinstance(data, Date) else data


def describe_value(value: Value) -> object:
    replaced = [describe_value(each) for each in value.replaced or ()]
    return describe(value.data), value.at, value.size, value.referenced, replaced


def outcome(text: str, *, as_nats_server: bool) -> object:
    notes = ParseNotes()
    try:
        return describe(read(text, notes, as_nats_server=as_nats_server)), notes.warnings
    except ConfigError as error:
        return type(error), str(error), notes.warnings


def assert_both_paths_agree(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for as_nats_server in (False, True):
        monkeypatch.setattr(parser, "LARGE_TEXT_CHARS", NEVER)
        expected = outcome(text, as_nats_server=as_nats_server)
        monkeypatch.setattr(parser, "LARGE_TEXT_CHARS", 0)
        assert outcome(text, as_nats_server=as_nats_server) == expected, text


@pytest.mark.parametrize("is_json", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_trees_positions_warnings_and_errors_are_the_same(seed, is_json, monkeypatch):
    monkeypatch.setattr(values, "_MARK_CHARS", 7)
    for text in random_files(seed, is_json=is_json):
        assert_both_paths_agree(text, monkeypatch)


@pytest.mark.parametrize("depth", range(NESTING_MAX - 2, NESTING_MAX + 3))
@pytest.mark.parametrize("template", ["a: %s", "{ a: %s }", '{"a": %s}'])
def test_nesting_is_limited_alike(template, depth, monkeypatch):
    assert_both_paths_agree(template % ("[" * depth + "]" * depth), monkeypatch)
    assert is_json_object('{"a":' + "[" * depth + "]" * depth + "}") == (depth < NESTING_MAX)


def test_expansion_of_variables_is_limited_alike(monkeypatch):
    doubling = "".join(f"v{at + 1}: [$v{at}, $v{at}]\n" for at in range(40))
    assert_both_paths_agree(f"a {{ v0: x\n{doubling} }}", monkeypatch)


@pytest.mark.parametrize("seed", SEEDS)
def test_json_that_is_read_only_once_means_the_same_to_nats_server(seed, monkeypatch):
    read_once = 0
    for text in filter(is_json_object, random_files(seed, is_json=True)):
        monkeypatch.setattr(parser, "LARGE_TEXT_CHARS", 0)
        notes = ParseNotes()
        try:
            tree = read(text, notes)
        except ConfigError:
            continue
        if not notes.has_json:
            read_once += 1
            monkeypatch.setattr(parser, "LARGE_TEXT_CHARS", NEVER)
            assert is_same_data(tree, read(text, ParseNotes(), as_nats_server=True)), text
    assert read_once > TEXTS_PER_SEED // 4


@pytest.mark.parametrize("seed", SEEDS)
def test_json_is_recognized_as_by_the_standard_library(seed):
    for text in random_files(seed, is_json=True):
        try:
            json.loads(text)
        except ValueError:
            assert not is_json_object(text), text
        else:
            assert is_json_object(text), text


@pytest.mark.parametrize("seed", SEEDS)
def test_both_encodings_of_the_digest_are_the_same(seed):
    for text in (*random_files(seed, is_json=False), *random_files(seed, is_json=True)):
        try:
            tree = read(text, ParseNotes())
            encoded = encode_unicode(tree)
        except (ConfigError, UnicodeEncodeError):
            continue
        assert encoded == encode_any(tree), text


@pytest.mark.parametrize("seed", SEEDS)
def test_simple_subjects_are_valid_permission_entries(seed):
    rng = random.Random(seed)
    for _ in range(10 * TEXTS_PER_SEED):
        entry = "".join(rng.choices("ab..*> \t\n\r\f\v\xa0", k=rng.randrange(6))) * rng.choice((1, 1, 300))
        if SIMPLE_SUBJECT.fullmatch(entry):
            assert find_entry_error(entry, queues=True) is find_entry_error(entry, queues=False) is None, entry


USER: Final = "{ user: u%d, password: $2a$11$x, permissions: $DEVICE, limits { max_connections: 2 } } # a device\n"


@pytest.mark.parametrize(
    "text",
    [
        "DEVICE { publish: ['a.>'] }\nauthorization { users = [\n" + "".join(USER % at for at in range(500)) + "] }",
        json.dumps({"accounts": {f"A{at}": {"users": [{"user": f"u{at}"}]} for at in range(500)}}, indent=2),
    ],
    ids=["nats.conf", "JSON"],
)
def test_the_lexer_does_not_see_the_entries_of_a_large_plain_file(text, monkeypatch):
    tokens, read_tokens = [], Lexer.tokens
    monkeypatch.setattr(Lexer, "tokens", lambda lexer: (tokens.append(each) or each for each in read_tokens(lexer)))
    ParsedFile("f", environ={}, read_file=lambda path: text.encode(), find_drop_ins=no_drop_ins)
    assert len(tokens) <= 5


def test_text_before_an_unusual_value_is_not_read_again_for_each_level_around_it():
    def calls(depth: int) -> int:
        text = "a: " + "[" * depth + "[x, y], " * 1000 + "1.5" + "]" * depth
        return count_calls(lambda: read(text, ParseNotes()))

    calls(1)  # lazy imports would inflate the first count
    assert calls(50) < 1.2 * calls(1)
