"""Finds the filters that cover a subject, without comparing it with each.

Filters with the same length and the same wildcard positions have one layout and share a hash table. A lookup costs one
probe for each layout. No index is fast for every set of filters, so callers reject more than `LAYOUTS_MAX` layouts.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import compress
from typing import Final, NamedTuple

from natsfleet.shared.subjects.tokens import covers

LAYOUTS_MAX: Final = 512
TOO_MANY_LAYOUTS: Final = f"more than {LAYOUTS_MAX} different arrangements of wildcards"


class _Layout(NamedTuple):
    literals: tuple[bool, ...]
    """For each token before `>`, whether it is a literal."""
    has_full_wildcard: bool


class CoverIndex:
    """An immutable list of filters. Of equal filters, only the first is found."""

    __slots__ = ("_filters", "_positions", "_tables")

    def __init__(self, filters: Iterable[str]) -> None:
        self._filters = list(filters)
        self._positions: dict[str, int] = {}
        self._tables: dict[_Layout, dict[tuple[str, ...], int]] = {}
        for position, text in enumerate(self._filters):
            self._positions.setdefault(text, position)
            tokens = text.split(".")
            head = tokens[: tokens.index(">")] if ">" in tokens else tokens
            if head is not tokens or "*" in head:
                layout = _Layout(tuple([token != "*" for token in head]), head is not tokens)
                self._tables.setdefault(layout, {}).setdefault(tuple(compress(head, layout.literals)), position)

    @property
    def is_too_complex(self) -> bool:
        """Whether the filters have more than `LAYOUTS_MAX` layouts."""
        return len(self._tables) > LAYOUTS_MAX

    def find_equal(self, subject: str) -> int | None:
        """Return the position of the first filter that equals `subject`."""
        return self._positions.get(subject)

    def find_covering(self, subject: str) -> list[int]:
        """Return the sorted positions of the filters with wildcards that cover `subject`."""
        tokens, found = subject.split("."), []
        for (literals, has_full_wildcard), table in self._tables.items():
            if len(tokens) > len(literals) if has_full_wildcard else len(tokens) == len(literals):
                position = table.get(tuple(compress(tokens, literals)))
                if position is not None and covers(self._filters[position], subject):
                    found.append(position)
        return sorted(found)
