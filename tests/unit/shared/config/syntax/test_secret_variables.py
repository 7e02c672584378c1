"""A token or password that comes from an environment variable."""

import pytest

from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.config.syntax.parser import ParseNotes, parse


def read(text, key="token"):
    notes = ParseNotes()
    config = parse(f"{key}: $SECRET", file="f", environ={"SECRET": text, "OTHER": "x"}, read_file=None, notes=notes)
    return config[key].data, " ".join(notes.warnings)


@pytest.mark.parametrize("key", ["token", "client_token", "password", "pass"])
@pytest.mark.parametrize(
    "text",
    ["12345", "1k", "true", "a b", "a,b", "a;b", "a;", "a,b=c", "a}", "a'", '"a', "[a]", "{", "a\\q", "#a", "$a"],
)
def test_text_that_is_no_single_string_is_taken_as_written(key, text):
    assert read(text, key) == (text, "")


@pytest.mark.parametrize(
    ("text", "secret"),
    [('"a b"', "a b"), ("'12'", "12"), ("$OTHER", "x"), (" a\n", "a"), ("a\\tb", "a\tb"), ("'$2a$04$x'", "$2a$04$x")],
)
def test_string_keeps_its_meaning(text, secret):
    assert read(text) == (secret, "")


@pytest.mark.parametrize(
    ("text", "secret", "warning"),
    [("a #b", "a", "ends with a comment"), ("$UNSET", "$UNSET", "seems")],
)
def test_likely_mistake_names_the_variable(text, secret, warning):
    found, warnings = read(text)
    assert found == secret and f"the variable SECRET {warning}" in warnings


@pytest.mark.parametrize("key", ["token", "client_token", "password", "Pass"])
@pytest.mark.parametrize("text", ["", '""'])
def test_empty_secret_is_refused(key, text):
    with pytest.raises(ParseError, match="the variable SECRET on line 1 must not be empty"):
        read(text, key)


def test_empty_secret_is_refused_behind_a_variable_of_the_file():
    with pytest.raises(ParseError, match="the variable OWN on line 2 must not be empty"):
        parse("OWN: $SECRET\npassword: $OWN", file="f", environ={"SECRET": '""'}, read_file=None, notes=ParseNotes())


@pytest.mark.parametrize("key", ["alternate_password", "scrape_token"])
def test_further_secret_may_be_empty(key):
    assert read("", key) == ("", "")
