"""The wall clock by which MQTT sessions and their messages expire.

A process cannot tell whether its clock was right before a step or is right after it. For `STEP_MEMORY_NS` it therefore
keeps both readings, and ages data by the one that deletes nothing early. Logins use the system's time, so that a corrected
clock admits fresh credentials at once, unless the cluster has agreed on a later time.

Nor can it tell whether its clock was right at its start. It therefore also uses the time of each witness that disagrees.
After a step, every witness disagrees until it is heard to have followed, however long that takes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from natsfleet.shared.linux.process import read_uptime_ns

SKEW_NS: Final = 5_000_000_000
"""A smaller difference between two clocks is not a step."""
STEP_MEMORY_NS: Final = 3600 * 1_000_000_000
CORRECTION_NS: Final = 900 * 1_000_000_000
"""For so long after the first reading, a step forward means that the clock was behind."""
_CLUSTER: Final = ""
"""The witness that speaks for the majority of the JetStream nodes. The others are named after accounts."""


class _EarlierClock(NamedTuple):
    """The wall clock before a step, as an offset from the uptime."""

    offset_ns: int
    until_ns: int


class _Witness(NamedTuple):
    """Another process's time, as an offset from the uptime, and whether that process doubts it."""

    offset_ns: int
    is_doubted: bool


class _Start(NamedTuple):
    wall_ns: int
    uptime_ns: int


class WallClock:
    """Notices steps when it is read. `uptime_ns` must go on while the machine is suspended.

    `on_step` is called with the size of each step in nanoseconds, which is negative for a step back.
    """

    def __init__(self, *, wall_ns: Callable[[], int], uptime_ns: Callable[[], int]) -> None:
        self._wall_ns = wall_ns
        self._uptime_ns = uptime_ns
        self._offset_ns: int | None = None
        self._earlier: list[_EarlierClock] = []
        self._witnesses: dict[str, _Witness] = {}
        self._agreeing: set[str] = set()
        self._start = _Start(0, 0)
        self.early_stamps_ns = range(0)
        """The stamps that this process has made before a correction showed that its clock was behind."""
        self.on_step: Callable[[int], None] = lambda step_ns: None

    def readings_ns(self) -> list[int]:
        """Return the time, what it would be without each recent step, and the times of the witnesses."""
        before_ns, wall_ns, uptime_ns = self._uptime_ns(), self._wall_ns(), self._uptime_ns()
        if uptime_ns - before_ns > SKEW_NS // 2:  # a pause between the readings would look like a step
            return self.readings_ns()
        previous_ns, offset_ns = self._offset_ns, wall_ns - uptime_ns
        self._offset_ns = offset_ns
        if previous_ns is None:
            self._start = _Start(wall_ns, uptime_ns)
        elif abs(offset_ns - previous_ns) > SKEW_NS:
            self._record_step(from_ns=previous_ns, to_ns=offset_ns, uptime_ns=uptime_ns)
        self._earlier = [each for each in self._earlier if each.until_ns > uptime_ns]
        return [wall_ns, *(uptime_ns + each for each in self._other_offsets_ns())]

    def hear(self, witness: str, *, time_ns: int, is_doubted: bool) -> None:
        """Note the time of a witness. It counts until that witness agrees with this clock and has no doubt."""
        own_ns = self.readings_ns()[0]
        self.forget(witness)
        if is_doubted or abs(time_ns - own_ns) > SKEW_NS:
            self._witnesses[witness] = _Witness(time_ns - self._uptime_ns(), is_doubted)
        else:
            self._agreeing.add(witness)

    def hear_cluster(self, time_ns: int) -> None:
        """Note the time with which the cluster overrules this clock. It is 0 if the cluster does not."""
        if time_ns:
            self.hear(_CLUSTER, time_ns=time_ns, is_doubted=False)
        else:
            self.forget(_CLUSTER)

    def login_time_ns(self) -> int:
        """Return the time by which credentials expire, which is the later of the system's and the cluster's."""
        cluster = self._witnesses.get(_CLUSTER)
        if cluster is None:
            return self._wall_ns()
        return max(self._wall_ns(), self._uptime_ns() + cluster.offset_ns)

    def forget(self, witness: str) -> None:
        """Drop what a witness has said."""
        self._witnesses.pop(witness, None)
        self._agreeing.discard(witness)

    def is_disputed_by(self, witness: str) -> bool:
        """Return whether the last time of this witness still counts."""
        return witness in self._witnesses

    @property
    def held_before_ns(self) -> int:
        """Earlier stamps do not age. It is the start of this process while a witness has doubts, and otherwise 0."""
        is_doubted = any(each.is_doubted for each in self._witnesses.values())
        return max(self._start.wall_ns, 0) if is_doubted else 0

    def now_ns(self) -> int:
        """Return the latest reading, so that a step back makes no new stamp look old."""
        return max(self.readings_ns())

    def now_for(self, stamp_ns: int) -> int:
        """Return the earliest reading of a clock that can have made the stamp, so that a step adds nothing to its age."""
        readings = self.readings_ns()
        if 0 < stamp_ns < self.held_before_ns:
            return stamp_ns
        return min((each for each in readings if each >= stamp_ns - SKEW_NS), default=max(readings))

    def _other_offsets_ns(self) -> list[int]:
        return [each.offset_ns for each in self._earlier] + [each.offset_ns for each in self._witnesses.values()]

    def _record_step(self, *, from_ns: int, to_ns: int, uptime_ns: int) -> None:
        stamping_ns = max([from_ns, *self._other_offsets_ns()])
        if to_ns > stamping_ns + SKEW_NS and uptime_ns < self._start.uptime_ns + CORRECTION_NS:
            self.early_stamps_ns = range(self._start.wall_ns, uptime_ns + stamping_ns)
        restored = next((at for at, each in enumerate(self._earlier) if abs(each.offset_ns - to_ns) <= SKEW_NS), None)
        if restored is None:
            self._earlier.append(_EarlierClock(from_ns, uptime_ns + STEP_MEMORY_NS))
        else:
            del self._earlier[restored:]  # the steps since then were mistakes
        for witness in self._agreeing:
            self._witnesses[witness] = _Witness(from_ns, is_doubted=False)
        self._agreeing.clear()
        self.on_step(to_ns - from_ns)


WALL_CLOCK: Final = WallClock(wall_ns=time.time_ns, uptime_ns=read_uptime_ns)
"""The clock of this process."""
