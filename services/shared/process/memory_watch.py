"""Notices that a node has used most of its memory, so that a role can refuse what would take more."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.linux.process import memory_bytes
from natsfleet.shared.linux.usage import read_anonymous_bytes
from natsfleet.shared.process.ticks import wait_for_tick

OBJECTS_SHARE: Final = 0.85
"""Above this share of its memory, a node refuses new subjects, consumers and streams."""
CLIENTS_SHARE: Final = 0.92
"""It refuses new clients later, because only a client can delete something."""
RECOVERY_SHARE: Final = 0.03
"""The use must fall this far below a threshold, so that the answer does not change with each message."""
LIMIT_BYTES_MIN: Final = 128 << 20
"""A lower `GOMEMLIMIT` was chosen for nats-server, and would leave an idle node no room."""
GROWTH_BYTES_PER_S: Final = 64 << 20
"""The next measurement is due before growth at this rate could use up the memory."""
EXACT_BYTES_MAX: Final = 2 << 30
"""Above this, an exact measurement takes too long, and the quick one is too high by only a few percent."""
INTERVALS_S: Final = (5.0, 1.0, 0.25)


class MemoryWatch:
    """Compares the memory of all of a node's processes with `share` of its limit."""

    def __init__(self, supervisor_pid: int, *, share: float) -> None:
        self._supervisor_pid = supervisor_pid
        self._share = share
        self._limit_bytes = max(memory_bytes(), LIMIT_BYTES_MIN)
        self._used_bytes = self._limit_bytes
        self.is_low = False

    async def measure(self) -> bool:
        """Wait until a measurement is due, and make it. Return whether `is_low` has changed."""
        left_s = (self._limit_bytes - self._used_bytes) / GROWTH_BYTES_PER_S
        await wait_for_tick(next((each for each in INTERVALS_S if each <= left_s), INTERVALS_S[-1]))
        self._used_bytes = read_anonymous_bytes(self._supervisor_pid, is_exact=False)
        if self._exceeds_share() and self._used_bytes < EXACT_BYTES_MAX:
            self._used_bytes = read_anonymous_bytes(self._supervisor_pid, is_exact=True)
        was_low = self.is_low
        if self._exceeds_share():
            # A container's limit can be raised while it runs.
            self._limit_bytes = max(memory_bytes(), LIMIT_BYTES_MIN)
        self.is_low = self._exceeds_share()
        return self.is_low != was_low

    def describe(self) -> str:
        return f"The server uses {self._used_bytes >> 20} of its {self._limit_bytes >> 20} MiB of memory"

    def _exceeds_share(self) -> bool:
        share = self._share - RECOVERY_SHARE if self.is_low else self._share
        return self._used_bytes > share * self._limit_bytes
