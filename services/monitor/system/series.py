"""An hour of measurements in a bounded array."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from math import isnan
from typing import Final

HISTORY_S: Final = 3600
SPACING_S: Final = 9
"""Measurements come every ten seconds, and more often on request. Only the newest may be closer."""


class Series:
    """Rows of `width` numbers, the first of which is the time in seconds. It holds at most 402 rows.

    When a row is dropped for a newer one, the row before it takes over its higher values in the `peak_columns`.
    """

    def __init__(self, width: int, peak_columns: Sequence[int] = ()) -> None:
        self._width = width
        self._peak_columns = peak_columns
        self._values = array("d")

    def __bool__(self) -> bool:
        return bool(self._values)

    def add(self, row: Sequence[float]) -> None:
        values, width, new, now_s = self._values, self._width, array("d", row), row[0]
        while values and values[-width] >= now_s:  # the clock was set back
            del values[-width:]
        if len(values) >= 2 * width and values[-width] - values[-2 * width] < SPACING_S:
            self._drop_last()
        values += new
        while values[0] < now_s - HISTORY_S:
            del values[:width]

    def _drop_last(self) -> None:
        dropped = self.last
        del self._values[-self._width :]
        for column in self._peak_columns:
            at = column - self._width
            if dropped[column] > self._values[at] or isnan(self._values[at]):
                self._values[at] = dropped[column]

    def rows(self) -> list[Sequence[float]]:
        """Return the rows, the oldest first."""
        return [self._values[at : at + self._width] for at in range(0, len(self._values), self._width)]

    @property
    def first(self) -> Sequence[float]:
        return self._values[: self._width]

    @property
    def last(self) -> Sequence[float]:
        return self._values[-self._width :]
