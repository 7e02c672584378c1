"""Finds the streams whose subjects may overlap with a subject, without looking at all of them. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import takewhile
from typing import Final, TypeAlias

Prefix: TypeAlias = tuple[str, ...]
_TOKENS_MAX: Final = 6


def _prefixes(subject: str) -> list[Prefix]:
    """All prefixes of the literal tokens that a subject starts with, the longest last."""
    literal = tuple(takewhile(lambda token: token not in ("*", ">"), subject.split(".")[:_TOKENS_MAX]))
    return [literal[:length] for length in range(len(literal) + 1)]


class SubjectIndex:
    """Two subjects overlap only if the literal start of one is a prefix of the other's."""

    def __init__(self) -> None:
        self._at: defaultdict[Prefix, set[str]] = defaultdict(set)
        self._below: defaultdict[Prefix, set[str]] = defaultdict(set)

    def add(self, stream: str, subjects: Iterable[str]) -> None:
        """Indexes a stream's subjects."""
        for *shorter, whole in map(_prefixes, subjects):
            self._at[whole].add(stream)
            for prefix in shorter:
                self._below[prefix].add(stream)

    def remove(self, stream: str, subjects: Iterable[str]) -> None:
        """Takes out a stream that was added with these subjects."""
        for prefix in {prefix for subject in subjects for prefix in _prefixes(subject)}:
            for table in (self._at, self._below):
                table[prefix].discard(stream)
                if not table[prefix]:
                    del table[prefix]

    def candidates(self, subjects: Iterable[str]) -> set[str]:
        """The streams that may overlap with any of these subjects."""
        found: set[str] = set()
        for prefixes in map(_prefixes, subjects):
            found.update(self._below.get(prefixes[-1], ()), *(self._at.get(prefix, ()) for prefix in prefixes))
        return found
