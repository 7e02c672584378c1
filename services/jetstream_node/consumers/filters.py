"""Comparison of many filter subjects at once.

Both sides are split by token, one position at a time, and only groups that can still match are compared further. The
cost is the number of tokens times the number of distinct wildcard layouts, instead of the number of pairs. No
algorithm is fast for every input, so `WorkLimit` rejects those with thousands of layouts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, TypeAlias

from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode

Group: TypeAlias = list[list[str]]
"""Tokenized filters, each followed by `END`."""
END: Final = "."
GROUP_STEPS: Final = 8
"""The cost of comparing two groups, besides one step for each of their members."""
_STEPS_MIN: Final = 1_000_000
_STEPS_PER_TOKEN: Final = 12


class WorkLimit:
    """Keeps the cost of one comparison linear in the number of `tokens` compared."""

    __slots__ = ("_steps_left",)

    def __init__(self, tokens: int) -> None:
        self._steps_left = _STEPS_MIN + _STEPS_PER_TOKEN * tokens

    def spend(self, steps: int) -> None:
        """Count work. Raise ApiError once it exceeds the limit."""
        self._steps_left -= steps
        if self._steps_left < 0:
            text = "filter subjects are too complex to compare; use fewer different arrangements of wildcards"
            raise ApiError(ErrorCode.BAD_REQUEST, text)


def get_filters(config: ConsumerConfig) -> list[str]:
    """Return the consumer's filter subjects. An empty list matches every message."""
    return [config.filter_subject] if config.filter_subject else list(config.filter_subjects)


def has_redundant_filter(filters: Sequence[str]) -> bool:
    """Return whether one of these valid filters matches every subject that another matches."""
    if len(filters) < 2:
        return False
    everything = tokenize(filters)
    limit = WorkLimit(sum(map(len, everything)))
    stack = [(everything, everything, 0)]
    while stack:
        wide, narrow, depth = stack.pop()
        if not _has_pair(wide, narrow):
            continue
        limit.spend(GROUP_STEPS + len(wide) + len(narrow))
        by_token = split_by_token(narrow, depth)
        for token, group in split_by_token(wide, depth).items():
            if token in ("*", ">"):
                covered = _without(narrow, depth, (END, ">") if token == "*" else (END,))
            else:
                covered = by_token.get(token, [])
            if token not in (END, ">"):
                stack.append((group, covered, depth + 1))
            elif _has_pair(group, covered):
                return True
    return False


def tokenize(filters: Iterable[str]) -> Group:
    """Split each filter into its tokens."""
    return [[*subject.split("."), END] for subject in filters]


def split_by_token(group: Group, depth: int) -> dict[str, Group]:
    """Group the filters by their token at `depth`."""
    by_token: dict[str, Group] = {}
    for tokens in group:
        by_token.setdefault(tokens[depth], []).append(tokens)
    return by_token


def _without(group: Group, depth: int, excluded: tuple[str, ...]) -> Group:
    return [tokens for tokens in group if tokens[depth] not in excluded]


def _has_pair(one: Group, other: Group) -> bool:
    """Return whether two different list entries can be picked, one from each group."""
    return bool(one and other) and (len(one) + len(other) > 2 or one[0] is not other[0])
