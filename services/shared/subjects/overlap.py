"""Finds overlapping subjects without comparing every pair.

Both lists are partitioned token by token, and only partitions that can still match are compared further. Wildcards at
many different positions defeat any such partitioning, so the work has a budget that is linear in the input.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

_BASE_STEPS: Final = 500_000
_STEPS_PER_TOKEN: Final = 4
_END: Final = "."
"""Marks the end of a subject. No token contains a dot."""


class TooComplexError(Exception):
    """The budget ran out."""


class Overlap(NamedTuple):
    """Indexes into two lists. Each subject of `left` overlaps with each subject of `right`."""

    left: list[int]
    right: list[int]


class Pair(NamedTuple):
    """The indexes of two overlapping subjects in one list."""

    earlier: int
    later: int


def find_overlaps(left: Sequence[str], right: Sequence[str], *, covering: bool = False) -> Iterator[Overlap]:
    """Yield groups that together hold all overlaps between two lists, or with `covering` those where `left` covers.

    Raise TooComplexError if the budget runs out.
    """
    return _join(_tokenize(left), _tokenize(right), covering=covering) if left and right else iter(())


def find_first_pair(subjects: Sequence[str], *, covering: bool = False) -> Pair | None:
    """Return the first two subjects that overlap or, with `covering`, of which one covers the other.

    Raise TooComplexError if the budget runs out.
    """
    if len(subjects) < 2:
        return None
    tokens = _tokenize(subjects)
    pairs = (
        Pair(min(one, other), max(one, other))
        for group in _join(tokens, tokens, covering=covering)
        for one in sorted(group.left)[:2]
        for other in sorted(group.right)[:2]
        if one != other
    )
    return min(pairs, default=None)


def _tokenize(subjects: Sequence[str]) -> list[list[str]]:
    return [[*subject.split("."), _END] for subject in subjects]


def _join(left: list[list[str]], right: list[list[str]], *, covering: bool = False) -> Iterator[Overlap]:
    budget = _BASE_STEPS + _STEPS_PER_TOKEN * (sum(map(len, left)) + sum(map(len, right)))
    stack = [(0, list(range(len(left))), list(range(len(right))))]
    while stack:
        depth, ours, theirs = stack.pop()
        if not ours or not theirs or (left is right and len(ours) == 1 and ours == theirs):
            continue
        budget -= len(ours) + len(theirs)
        if budget < 0:
            raise TooComplexError("too many wildcard combinations to check the subjects for overlap")
        by_left, by_right = _partition(left, ours, depth), _partition(right, theirs, depth)
        ended = Overlap(by_left.pop(_END, []), by_right.pop(_END, []))
        left_full = Overlap(by_left.pop(">", []), _flatten(by_right))
        right_full = Overlap([] if covering else _flatten(by_left), by_right.pop(">", []))
        yield from (group for group in (ended, left_full, right_full) if group.left and group.right)
        stack.append((depth + 1, by_left.pop("*", []), _flatten(by_right)))
        stack.append((depth + 1, [] if covering else _flatten(by_left), by_right.pop("*", [])))
        stack.extend((depth + 1, group, by_right[token]) for token, group in by_left.items() if token in by_right)


def _partition(subjects: list[list[str]], indexes: list[int], depth: int) -> dict[str, list[int]]:
    by_token = defaultdict(list)
    for index in indexes:
        by_token[subjects[index][depth]].append(index)
    return by_token


def _flatten(by_token: dict[str, list[int]]) -> list[int]:
    return [index for group in by_token.values() for index in group]
