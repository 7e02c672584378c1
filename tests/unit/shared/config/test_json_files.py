"""Configurations as JSON encoders write them and editors save them."""

from __future__ import annotations

import codecs
import json

import pytest

from natsfleet.shared.config.errors import ConfigError
from natsfleet.shared.config.flags.overrides import FlagOverrides
from natsfleet.shared.config.load import reload_options
from tests.kit.config_files import FILE, load, make_file_reader, options

PASSWORD = 'pä/ß😀<>&"\\\b\f\t'
DOCUMENT = {
    "server_name": None,
    "tls": None,
    "max_payload": 2097152.0,
    "jetstream": {"max_file_store": 1e16, "limits": {}},
    "server_tags": [],
    "authorization": {"timeout": 1e-05},
    "accounts": {"Zürich": {"users": [{"user": "ü", "password": PASSWORD, "permissions": None}]}, "EMPTY": {}},
    "mappings": {"a.>": "b.>"},
    "max_connections": 5,
}
LAYOUTS = {
    "default": json.dumps(DOCUMENT),
    "compact": json.dumps(DOCUMENT, separators=(",", ":")),
    "indented": json.dumps(DOCUMENT, indent=2) + "\n",
    "unescaped": json.dumps(DOCUMENT, indent="\t", ensure_ascii=False),
    "escaped for HTML": json.dumps(DOCUMENT).replace(">", "\\u003E").replace("/", "\\/"),
    "leading commas": json.dumps(DOCUMENT, separators=("\n, ", ":\n")),
    "CRLF and trailing spaces": "\r\n" + json.dumps(DOCUMENT, indent=4).replace("\n", " \r\n") + "\r\n\r\n",
}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("name", [FILE, "included.json"])
def test_encoder_output_is_read(layout: str, encoding: str, name: str) -> None:
    loaded = load("include included.json", files={name: codecs.encode(LAYOUTS[layout], encoding)})
    read = loaded.options
    assert (loaded.warnings, read.file_warnings) == ((), ())
    assert (read.server_name, read.tls, read.server_tags, read.max_connections) == ("", None, (), 5)
    assert (read.max_payload_bytes, type(read.max_payload_bytes), read.authorization.timeout_ns) == (
        2097152,
        int,
        10_000,
    )
    assert read.jetstream is not None and read.jetstream.max_file_bytes == 10**16
    assert [account.name for account in read.accounts] == ["Zürich", "EMPTY"]
    assert (read.accounts[0].users[0].user, read.accounts[0].users[0].password) == ("ü", PASSWORD)
    assert (read.mappings[0].source, read.mappings[0].destinations[0].subject) == ("a.>", "b.>")


@pytest.mark.parametrize(
    ("written", "value"),
    [("2e6", 2_000_000), ("2.5E+3", 2500), ("0.0", 0), ("-1.0", -1), ("9007199254740993.0", 9007199254740993)],
)
def test_whole_numbers_are_exact(written: str, value: int) -> None:
    assert options(f'{{"max_subs":{written}}}').max_subscriptions == value


def test_null_is_not_a_name() -> None:
    read = options('{"port": 1, "server_name": null, "log_file": null}')
    assert (read.server_name, read.log.log_file, read.file_warnings) == ("", "", ())


@pytest.mark.parametrize(
    ("members", "cause"),
    [
        ('"authorization": {"token": null}', '1:20: "token" is null; give it a value, or leave the key out'),
        ('"jetstream": {"store_dir": null}', '"store_dir" is null'),
        ('"authorization": {"permissions": {"publish": null}}', '"publish" is null'),
        ('"server_tags": [null]', "1:17: an array cannot contain null"),
        ('"max_payload": 1.5', "expected a whole number of at most 64 bits, got 1.5"),
        ('"max_payload": 1e30', "expected a whole number of at most 64 bits, got 1e+30"),
        ('"max_payload": 1e999', "float '1e999' is out of the range"),
        ('"max_payload": NaN', "NaN is not a number that an option can have"),
        ('"max_payload": -Infinity', "-Infinity is not a number that an option can have"),
        ('"server_name": "\\ud83d"', "half of a surrogate pair"),
        ('"server_name": "\\ude00\\ud83d"', "half of a surrogate pair"),
        ('"log_file": "a\\u0000"', "cannot contain the NUL character"),
        ('"log_file": "C:\\users"', "Expected four hexadecimal digits"),
        ('"accounts": {"Z\\u00fc": {"jetstream": true}}', 'must be written without escapes, as "Zü"'),
    ],
)
def test_the_cause_of_a_refusal_is_named(members: str, cause: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load(f'{{{members}, "ping_max": 2.0}}')
    assert cause in str(raised.value)


def test_a_file_that_is_valid_only_as_nats_server_reads_it_still_loads() -> None:
    text = '{"jetstream":     {"store": null}, "accounts": {"Z\\u00fc": {"jetstream": true}}}'
    read = options(text)
    assert (read.store_dir, read.accounts[0].name) == ("null", "Z\\u00fc")
    assert read.file_warnings == (
        f'{FILE}: JSON is read as nats-server reads it, because of this error: {FILE}:1:20: "store" is null; '
        "give it a value, or leave the key out",
        f"{FILE}:1:28: an unquoted null is read as text; remove the option to leave it unset, or add quotes",
        f"{FILE}:1:49: the escape in this key is not decoded; write the character itself",
    )
    with pytest.raises(ConfigError, match='"store" is null'):
        reload_options(flags=FlagOverrides(config_file=FILE), environ={}, read_file=make_file_reader({FILE: text}))


@pytest.mark.parametrize("block", ['{"token": null}', '{"user": "a", "password": null}'])
def test_null_never_becomes_a_password(block: str) -> None:
    with pytest.raises(ConfigError, match="is null; give it a value"):
        options(f'{{"authorization": {block}}}')


@pytest.mark.parametrize(
    "text",
    [
        '{"jetstream": {"domain": null}, "authorization": {"token": null}}',
        '{"jetstream": {"key": null}}',
        "authorization { user: a, password: null }",
        "jetstream { encryption_key: null }",
    ],
)
def test_no_reading_of_a_file_makes_null_a_secret(text: str) -> None:
    with pytest.raises(ConfigError, match="is null; give it a value"):
        options(text)


def test_quoted_null_is_a_secret_like_any_other() -> None:
    assert options('authorization { token: "null" }').authorization.token == "null"


def test_an_unquoted_token_that_looks_like_a_number_still_loads() -> None:
    read = options('{"authorization": {"token": 12e5}}')
    assert read.authorization.token == "12e5"
    assert "12e5" not in "".join(read.file_warnings)


def test_json_values_in_a_conf_file() -> None:
    read = options(f"max_payload: 2097152.0\nauthorization {{ token: {json.dumps(PASSWORD)} }}\nserver_name: null")
    assert (read.max_payload_bytes, read.authorization.token, read.server_name) == (2097152, PASSWORD, "null")
    assert [warning[:42] for warning in read.file_warnings] == [f"{FILE}:3:14: an unquoted null is read a"]
    with pytest.raises(ConfigError, match="1:5: an unquoted null is read as text"):
        load("tls: null")


def test_a_line_break_after_a_string_is_counted_once() -> None:
    text = json.dumps({"authorization": {"user": "a", "password": "b"}, "bogus": 1}, indent=2)
    with pytest.raises(ConfigError, match=f'{FILE}:6:4: unknown field "bogus"'):
        load(text)
