"""Check subject matching against an independent regular expression model."""

from __future__ import annotations

import re

from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.subjects import tokens

TOKEN = st.text(st.sampled_from("ab*>"), min_size=0, max_size=3)
SUBJECT = st.lists(TOKEN, min_size=1, max_size=5).map(".".join)


def as_regular_expression(pattern: str) -> str:
    """Translate a filter: `*` matches one token, a trailing `>` one or more, and anything else is literal."""
    wild = {"*": r"[^.]*", ">": r".*"}
    return r"\.".join(wild.get(token, re.escape(token)) for token in pattern.split("."))


@given(pattern=SUBJECT.filter(tokens.is_valid_subject), subject=SUBJECT)
def test_matching_agrees_with_regex(pattern: str, subject: str) -> None:
    assert tokens.matches(pattern, subject) == bool(re.fullmatch(as_regular_expression(pattern), subject))


@given(text=SUBJECT)
def test_validation_agrees_with_regex(text: str) -> None:
    expected = re.fullmatch(r"(?:(?!>\.)[^.\s]+\.)*[^.\s]+", text) is not None
    assert tokens.is_valid_subject(text) == expected
