"""Prefix index that finds streams with potentially overlapping subjects without a full scan."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import takewhile
from typing import Final, TypeAlias

Prefix: TypeAlias = tuple[str, ...]
_TOKENS_MAX: Final = 6


def _prefixes(subject: str) -> list[Prefix]:
    """Return all prefixes of a subject's leading literal tokens, longest last."""
    literal = tuple(takewhile(lambda token: token not in ("*", ">"), subject.split(".")[:_TOKENS_MAX]))
    return [literal[:length] for length in range(len(literal) + 1)]


class SubjectIndex:
    """Indexes streams by literal prefix.

    Two subjects can overlap only if one's literal prefix starts with the other's.
    """

    def __init__(self) -> None:
        self._exact: defaultdict[Prefix, set[str]] = defaultdict(set)
        self._descendants: defaultdict[Prefix, set[str]] = defaultdict(set)

    def add(self, stream: str, subjects: Iterable[str]) -> None:
        """Index a stream's subjects."""
        for *shorter, longest in map(_prefixes, subjects):
            self._exact[longest].add(stream)
            for prefix in shorter:
                self._descendants[prefix].add(stream)

    def remove(self, stream: str, subjects: Iterable[str]) -> None:
        """Remove a stream that was added with these subjects."""
        for prefix in {prefix for subject in subjects for prefix in _prefixes(subject)}:
            for table in (self._exact, self._descendants):
                table[prefix].discard(stream)
                if not table[prefix]:
                    del table[prefix]

    def candidates(self, subjects: Iterable[str]) -> set[str]:
        """Return the names of the streams that may overlap with any of these subjects."""
        paths = list(map(_prefixes, subjects))
        return set[str]().union(
            *(self._descendants.get(prefix, ()) for prefix in {path[-1] for path in paths}),
            *(self._exact.get(prefix, ()) for prefix in {prefix for path in paths for prefix in path}),
        )
