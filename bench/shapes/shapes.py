"""The shapes, and what each filter selects in them. This module does no I/O.

Subjects are `s.<tenth>.<group>.<key>`. A group has 1,000 subjects: 100 keys in each of 10 tenths. Messages go to the
subjects in turn, so every tenth is spread evenly over the stream.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Literal, TypeAlias, get_args

STREAM = "S"
CONSUMER = "c0"
"""The first consumer of every shape."""
ALL_SUBJECTS = "s.>"
TENTHS, KEYS = 10, 100
GROUP_SIZE = TENTHS * KEYS
_FEW_SUBJECTS = 10_000

FilterKind: TypeAlias = Literal["literal", "prefix", "inner", "broad"]
FILTER_KINDS: tuple[FilterKind, ...] = get_args(FilterKind)


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """A filter, and the positions within the groups from `first_group` to `last_group` that it matches."""

    filter: str
    first_group: int
    last_group: int
    positions: range


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """The contents of the stream. `messages` and `subjects` are multiples of GROUP_SIZE.

    A shape without filtered consumers has one consumer of all subjects.
    """

    messages: int
    subjects: int
    is_bucket: bool = False
    has_ids: bool = False
    filtered_consumers: int = 0
    is_unacknowledged: bool = False

    @property
    def groups(self) -> int:
        """The number of groups."""
        return self.subjects // GROUP_SIZE

    @property
    def consumers(self) -> int:
        """The number of consumers."""
        return self.filtered_consumers or 1

    @property
    def tenth(self) -> int:
        """About a tenth of the messages, as a multiple of GROUP_SIZE."""
        return max(self.messages // TENTHS // GROUP_SIZE, 1) * GROUP_SIZE

    def consumer_filter(self, number: int) -> str:
        """Return the filter of a consumer. No two filters overlap, and together they match all subjects."""
        return f"s.{number % TENTHS}.{number // TENTHS}.*" if self.filtered_consumers else ALL_SUBJECTS

    def select(self, kind: FilterKind, number: int, *, tenth: int = 3) -> Selection:
        """Return a filter of one kind. Successive numbers give different filters, as far as the shape has them."""
        group, key = (self.groups // 2 + number) % self.groups, number // self.groups % KEYS
        if kind == "literal":
            position = key * TENTHS + tenth
            text, positions = format_subject(position, group), range(position, position + 1)
            return Selection(filter=text, first_group=group, last_group=group, positions=positions)
        if kind == "prefix":
            positions = range(tenth, GROUP_SIZE, TENTHS)
            return Selection(filter=f"s.{tenth}.{group}.*", first_group=group, last_group=group, positions=positions)
        key = number % KEYS
        inner = kind == "inner"
        text = f"s.*.*.{key}" if inner else "s.*.>"
        positions = range(key * TENTHS, (key + 1) * TENTHS) if inner else range(GROUP_SIZE)
        return Selection(filter=text, first_group=0, last_group=self.groups - 1, positions=positions)

    def count_subjects(self, selection: Selection) -> int:
        """Return how many subjects match."""
        return (selection.last_group - selection.first_group + 1) * len(selection.positions)

    def count_messages(self, selection: Selection, *, after: int = 0) -> int:
        """Return how many messages match after the sequence `after`."""
        return self._count_up_to(selection, self.messages) - self._count_up_to(selection, after)

    def first_seq(self, selection: Selection) -> int:
        """Return the sequence of the first message that matches."""
        return selection.first_group * GROUP_SIZE + selection.positions[0] + 1

    def last_seq(self, selection: Selection) -> int:
        """Return the sequence of the last message that matches."""
        run = self.messages // GROUP_SIZE - 1
        while not selection.first_group <= run % self.groups <= selection.last_group:
            run -= 1
        return run * GROUP_SIZE + selection.positions[-1] + 1

    def _count_up_to(self, selection: Selection, seq: int) -> int:
        rounds, rest = divmod(seq, self.subjects)
        group, position = divmod(rest, GROUP_SIZE)
        groups = range(selection.first_group, selection.last_group + 1)
        whole = rounds * len(groups) + bisect.bisect_left(groups, group)
        partial = bisect.bisect_left(selection.positions, position) if group in groups else 0
        return whole * len(selection.positions) + partial


def format_subject(position: int, group: int | str) -> str:
    """Return the subject at a position of a group."""
    return f"s.{position % TENTHS}.{group}.{position // TENTHS}"


def _scaled(full: int, scale: float) -> int:
    return max(round(full * scale / GROUP_SIZE), 2) * GROUP_SIZE


def _on_few_subjects(messages: int, *, has_ids: bool = False, is_unacknowledged: bool = False) -> Shape:
    subjects = min(messages, _FEW_SUBJECTS)
    return Shape(messages=messages, subjects=subjects, has_ids=has_ids, is_unacknowledged=is_unacknowledged)


def _bucket(keys: int) -> Shape:
    return Shape(messages=keys, subjects=keys, is_bucket=True)


def _with_consumers(messages: int) -> Shape:
    return Shape(messages=messages, subjects=messages, filtered_consumers=messages // KEYS)


SHAPES: Mapping[str, Callable[[float], Shape]] = {
    "messages": lambda scale: _on_few_subjects(_scaled(20_000_000, scale)),
    "subjects": lambda scale: _bucket(_scaled(2_000_000, scale)),
    "consumers": lambda scale: _with_consumers(_scaled(10_000 * KEYS, scale)),
    "ids": lambda scale: _on_few_subjects(_scaled(3_000_000, scale), has_ids=True),
    "unacked": lambda scale: _on_few_subjects(_scaled(1_000_000, scale), is_unacknowledged=True),
}
"""Each shape by its scale, where 1 is the full size."""
