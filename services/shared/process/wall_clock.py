"""The wall clock by which MQTT sessions and their messages expire.

A process cannot tell whether its clock was right before a step or is right after it. For `STEP_MEMORY_NS` it therefore
keeps both readings, and ages data by the one that deletes nothing early. Logins use the system's time, so that a corrected
clock admits fresh credentials at once.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from services.shared.linux.process import read_uptime_ns

SKEW_NS: Final = 5_000_000_000
"""A smaller difference between two clocks is not a step."""
STEP_MEMORY_NS: Final = 3600 * 1_000_000_000


class _EarlierClock(NamedTuple):
    """The wall clock before a step, as an offset from the uptime."""

    offset_ns: int
    until_ns: int


class WallClock:
    """Notices steps when it is read. `uptime_ns` must go on while the machine is suspended.

    `on_step` is called with the size of each step in nanoseconds, which is negative for a step back.
    """

    def __init__(self, *, wall_ns: Callable[[], int], uptime_ns: Callable[[], int]) -> None:
        self._wall_ns = wall_ns
        self._uptime_ns = uptime_ns
        self._offset_ns: int | None = None
        self._earlier: list[_EarlierClock] = []
        self.on_step: Callable[[int], None] = lambda step_ns: None

    def readings_ns(self) -> list[int]:
        """Return the time, and what it would be without each recent step."""
        before_ns, wall_ns, uptime_ns = self._uptime_ns(), self._wall_ns(), self._uptime_ns()
        if uptime_ns - before_ns > SKEW_NS // 2:  # a pause between the readings would look like a step
            return self.readings_ns()
        previous_ns, offset_ns = self._offset_ns, wall_ns - uptime_ns
        self._offset_ns = offset_ns
        if previous_ns is not None and abs(offset_ns - previous_ns) > SKEW_NS:
            self._record_step(from_ns=previous_ns, to_ns=offset_ns, uptime_ns=uptime_ns)
        self._earlier = [each for each in self._earlier if each.until_ns > uptime_ns]
        return [wall_ns, *(uptime_ns + each.offset_ns for each in self._earlier)]

    def now_ns(self) -> int:
        """Return the latest reading, so that a step back makes no new stamp look old."""
        return max(self.readings_ns())

    def now_for(self, stamp_ns: int) -> int:
        """Return the earliest reading of a clock that can have made the stamp, so that a step adds nothing to its age."""
        readings = self.readings_ns()
        return min((each for each in readings if each >= stamp_ns - SKEW_NS), default=max(readings))

    def _record_step(self, *, from_ns: int, to_ns: int, uptime_ns: int) -> None:
        restored = next((at for at, each in enumerate(self._earlier) if abs(each.offset_ns - to_ns) <= SKEW_NS), None)
        if restored is None:
            self._earlier.append(_EarlierClock(from_ns, uptime_ns + STEP_MEMORY_NS))
        else:
            del self._earlier[restored:]  # the steps since then were mistakes
        self.on_step(to_ns - from_ns)


WALL_CLOCK: Final = WallClock(wall_ns=time.time_ns, uptime_ns=read_uptime_ns)
"""The clock of this process."""
