"""Subject validation and wildcard matching.

A subject consists of non-empty, dot-separated tokens without whitespace. `*` matches one token, and a final `>` matches
one or more; within a longer token both are literal. This reference implementation favors clarity over speed.
"""

from __future__ import annotations

from itertools import zip_longest
from typing import Final

FORBIDDEN: Final = frozenset(" \t\n\r\f")


def is_valid_subject(subject: str) -> bool:
    """Return whether `subject` is valid. Wildcards are allowed."""
    tokens = subject.split(".")
    return all(tokens) and ">" not in tokens[:-1] and FORBIDDEN.isdisjoint(subject)


def is_valid_literal_subject(subject: str) -> bool:
    """Return whether `subject` is valid and has no wildcards."""
    return is_valid_subject(subject) and not has_wildcard(subject)


def has_wildcard(subject: str) -> bool:
    """Return whether any token is `*` or `>`."""
    return not {"*", ">"}.isdisjoint(subject.split("."))


def has_full_wildcard(subject: str) -> bool:
    """Return whether the last token is `>`."""
    return subject.split(".")[-1] == ">"


def wildcard_count(subject: str) -> int:
    """Return the number of `*` tokens."""
    return subject.split(".").count("*")


def matches(pattern: str, subject: str) -> bool:
    """Return whether `pattern` matches `subject`. Wildcards in `subject` are treated as literals."""
    for want, have in zip_longest(pattern.split("."), subject.split(".")):
        if want is None or have is None:
            return False
        if want == ">":
            return True
        if want not in ("*", have):
            return False
    return True


def covers(pattern: str, other: str) -> bool:
    """Return whether `pattern` matches every subject that the filter `other` matches."""
    for want, have in zip_longest(pattern.split("."), other.split(".")):
        if want is None or have is None:
            return False
        if want == ">":
            return True
        if want != have and (want != "*" or have in ("", ">")):
            return False
    return True


def overlap(one: str, other: str) -> bool:
    """Return whether any subject matches both filters."""
    for left, right in zip_longest(one.split("."), other.split(".")):
        if left is None or right is None:
            return False
        if ">" in (left, right):
            return True
        if left != right and "*" not in (left, right):
            return False
    return True
