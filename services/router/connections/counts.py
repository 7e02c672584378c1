"""Per-account connection counts. The connections themselves are held by the engine."""

from __future__ import annotations

from collections import Counter


class ConnectionCounts:
    """Counts authenticated connections by account."""

    __slots__ = ("_by_account",)

    def __init__(self) -> None:
        self._by_account: Counter[str] = Counter()

    def count(self, name: str) -> int:
        return self._by_account[name]

    def increment(self, account: str) -> None:
        self._by_account[account] += 1

    def decrement(self, account: str) -> None:
        self._by_account[account] -= 1
        if not self._by_account[account]:
            del self._by_account[account]
