"""Cache of system account subjects without subscribers, invalidated when interest changes.

A subscription made before the events being processed is always seen. While there are no subscribers, connects and
disconnects need no round trip to the engine thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from services.shared.engine.native import ForwardingEngine

CACHE_SIZE_MAX: Final = 4096
"""The cache is cleared when it exceeds this many subjects."""


class InterestCache:
    """Answers interest queries for one account."""

    __slots__ = ("_account", "_engine", "_generation", "_no_interest")

    def __init__(self, engine: ForwardingEngine, *, account: int) -> None:
        self._engine = engine
        self._account = account
        self._generation = 0
        self._no_interest: set[bytes] = set()

    def with_interest(self, subjects: Sequence[bytes], *, refresh: bool = False) -> set[bytes]:
        """Return the subjects that have subscribers. Set `refresh` for events that did not come from the engine."""
        generation = self._engine.interest_stamp(self._account)
        if refresh or not generation or generation != self._generation or len(self._no_interest) > CACHE_SIZE_MAX:
            self._no_interest.clear()
        uncached = [subject for subject in subjects if subject not in self._no_interest]
        if not uncached:
            return set()
        report = self._engine.has_interest(self._account, uncached)
        generation, results = report.stamp, report.has_interest
        if generation != self._generation:
            self._no_interest.clear()
            self._generation = generation
        matched = {subject for subject, has_interest in zip(uncached, results, strict=True) if has_interest}
        if generation:
            self._no_interest.update(subject for subject in uncached if subject not in matched)
        return matched
