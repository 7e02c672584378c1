"""Notices that a separately started role is left in a network namespace without interfaces.

That happens to a container which has joined the network of another, when the other one is restarted.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

INTERVAL_NS: Final = 1_000_000_000
GRACE_NS: Final = 3_000_000_000
"""Time for the other container to start again. Docker cannot restart this one before that."""
_LOOPBACK: Final = "lo"


class NetworkWatch:
    """An interface that is merely down or without an address does not count as lost."""

    def __init__(self) -> None:
        self.due_ns = 0
        self._used: set[str] = set()
        self._seen_ns = 0

    def is_lost(self, interfaces: Mapping[str, Sequence[str]], *, now_ns: int) -> bool:
        """Take the addresses of each interface. Return whether all interfaces that ever had one are gone."""
        self.due_ns = now_ns + INTERVAL_NS
        self._used = {name for name, hosts in interfaces.items() if hosts and name != _LOOPBACK} or self._used
        if not self._used or not self._used.isdisjoint(interfaces):
            self._seen_ns = now_ns
        return now_ns - self._seen_ns >= GRACE_NS
