"""Comparison of many filter subjects at once.

Both sides are split by token, one position at a time, and only groups that can still match are compared further. The
cost is the number of tokens times the number of distinct wildcard layouts, instead of the number of pairs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

_Group: TypeAlias = list[list[str]]
"""Tokenized filters, each followed by `_END`."""
_END: Final = ""


def has_redundant_filter(filters: Sequence[str]) -> bool:
    """Return whether one of these valid filters matches every subject that another matches."""
    everything = _tokenize(filters)
    stack = [(everything, everything, 0)]
    while stack:
        wide, narrow, depth = stack.pop()
        if not _has_pair(wide, narrow):
            continue
        by_token = _split(narrow, depth)
        for token, group in _split(wide, depth).items():
            if token in ("*", ">"):
                covered = _without(narrow, depth, (_END, ">") if token == "*" else (_END,))
            else:
                covered = by_token.get(token, [])
            if token not in (_END, ">"):
                stack.append((group, covered, depth + 1))
            elif _has_pair(group, covered):
                return True
    return False


def any_overlap(filters: Iterable[str], others: Iterable[str]) -> bool:
    """Return whether a subject matches both one of `filters` and one of `others`. All must be valid."""
    stack = [(_tokenize(filters), _tokenize(others), 0)]
    while stack:
        left, right, depth = stack.pop()
        if not left or not right:
            continue
        lefts, rights = _split(left, depth), _split(right, depth)
        if all((lefts.pop(_END, None), rights.pop(_END, None))):
            return True
        if (">" in lefts and rights) or (">" in rights and lefts):
            return True
        if "*" in lefts:
            stack.append((lefts.pop("*"), _without(right, depth, (_END,)), depth + 1))
        if "*" in rights:
            stack.append((_without(left, depth, (_END, "*")), rights["*"], depth + 1))
        stack += ((group, rights[token], depth + 1) for token, group in lefts.items() if token in rights)
    return False


def _tokenize(filters: Iterable[str]) -> _Group:
    return [[*subject.split("."), _END] for subject in filters]


def _split(group: _Group, depth: int) -> dict[str, _Group]:
    by_token: dict[str, _Group] = {}
    for tokens in group:
        by_token.setdefault(tokens[depth], []).append(tokens)
    return by_token


def _without(group: _Group, depth: int, excluded: tuple[str, ...]) -> _Group:
    return [tokens for tokens in group if tokens[depth] not in excluded]


def _has_pair(one: _Group, other: _Group) -> bool:
    """Return whether two different list entries can be picked, one from each group."""
    return bool(one and other) and (len(one) + len(other) > 2 or one[0] is not other[0])
