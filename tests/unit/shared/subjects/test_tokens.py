"""Subject rules, checked against the shared table and for consistency."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from natsfleet.shared.subjects import tokens
from tests.kit.subject_tables import table_rows

TOKEN = st.sampled_from(["a", "b", "ab", "*", ">"])
TEXT = st.lists(TOKEN, min_size=1, max_size=4).map(".".join)
PATTERN = TEXT.filter(tokens.is_valid_subject)
LITERAL = st.lists(st.sampled_from(["a", "b", "ab"]), min_size=1, max_size=4).map(".".join)


@pytest.mark.parametrize(("relation", "one", "other", "expected"), table_rows("subjects", cells=4))
def test_subject_table(relation: str, one: str, other: str, expected: str) -> None:
    actual = {
        "valid": lambda: tokens.is_valid_subject(one),
        "literal": lambda: tokens.is_valid_literal_subject(one),
        "matches": lambda: tokens.matches(one, other),
        "covers": lambda: tokens.covers(one, other),
        "overlap": lambda: tokens.overlap(one, other),
    }[relation]()
    assert actual is (expected == "yes")


@pytest.mark.parametrize("space", [" ", "\t", "\n", "\r", "\f"])
def test_whitespace_is_invalid(space: str) -> None:
    assert not tokens.is_valid_subject(f"a{space}b")
    assert not tokens.is_valid_subject(space)


def test_wildcards_are_whole_tokens() -> None:
    assert tokens.wildcard_count("*.a*.*.>") == 2
    assert tokens.has_full_wildcard(">") and tokens.has_full_wildcard("a.>")
    assert not tokens.has_full_wildcard("a>") and not tokens.has_full_wildcard("a.b")


@given(PATTERN, LITERAL)
def test_relations_agree_on_literals(pattern: str, literal: str) -> None:
    assert tokens.covers(pattern, literal) == tokens.matches(pattern, literal) == tokens.overlap(pattern, literal)


@given(PATTERN, PATTERN, LITERAL)
def test_covers_implies_matches(wide: str, narrow: str, literal: str) -> None:
    if tokens.covers(wide, narrow) and tokens.matches(narrow, literal):
        assert tokens.matches(wide, literal)


@given(PATTERN, PATTERN, LITERAL)
def test_common_subject_implies_overlap(one: str, other: str, literal: str) -> None:
    assert tokens.overlap(one, other) == tokens.overlap(other, one)
    if tokens.matches(one, literal) and tokens.matches(other, literal):
        assert tokens.overlap(one, other)


@given(PATTERN, PATTERN)
def test_overlap_implies_common_subject(one: str, other: str) -> None:
    """Replacing each wildcard with the other filter's token gives a subject that matches both."""
    if not tokens.overlap(one, other):
        return
    left, right = one.split("."), other.split(".")
    length = max(len(left), len(right))
    left, right = (side[:-1] + ["*"] * (length - len(side) + 1) if side[-1] == ">" else side for side in (left, right))
    witness = ".".join("x" if {a, b} == {"*"} else (b if a == "*" else a) for a, b in zip(left, right, strict=True))
    assert tokens.matches(one, witness) and tokens.matches(other, witness)
