"""Records attempted and acknowledged publishes, and checks a stream's contents against them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

Value = tuple[int, int]
"""Publisher ID and counter. Each value is sent only once."""


class Ledger:
    """All attempted and acknowledged publishes."""

    def __init__(self, publishers: int) -> None:
        self.attempted = [0] * publishers
        """Number of messages sent by each publisher, which is also its next counter."""
        self.acked: set[Value] = set()

    def verify(self, values: Iterable[Value]) -> Discrepancies:
        """Compare the values read from the stream with the ledger."""
        read = Counter(values)
        lost = sorted(self.acked - read.keys())
        return Discrepancies(
            acked=len(self.acked),
            read=len(read),
            lost=lost,
            unexpected=sorted(value for value in read if value[1] >= self.attempted[value[0]]),
            duplicates=sorted(value for value, times in read.items() if times > 1),
        )


class Discrepancies:
    """Lost, unexpected and duplicate values. Falsy if there are none."""

    def __init__(
        self, *, acked: int, read: int, lost: list[Value], unexpected: list[Value], duplicates: list[Value]
    ) -> None:
        self.acked, self.read = acked, read
        self.lost, self.unexpected, self.duplicates = lost, unexpected, duplicates

    def __bool__(self) -> bool:
        return bool(self.lost or self.unexpected or self.duplicates)

    def __str__(self) -> str:
        return (
            f"acked {self.acked}, read {self.read}, lost {_summarize(self.lost)}, unexpected {_summarize(self.unexpected)}, "
            f"repeated {_summarize(self.duplicates)}"
        )


def _summarize(values: list[Value]) -> str:
    return f"{len(values)} ({values[0]} to {values[-1]})" if values else "0"
