"""Recently closed connections and refused logins, for monitoring.

Writes are frequent and reads are rare, so engine data is stored raw and decoded on demand. Both the number of
connections and their total number of subscriptions are bounded.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict

from natsfleet.shared.engine.events import FinalStats
from natsfleet.shared.engine.views import ConnectionView, SubscriptionView
from natsfleet.shared.system.reports import LoginFailures
from natsfleet.shared.wire.close_reasons import CloseReason

LOGIN_WINDOW_S: Final = 300
LOGINS_MAX: Final = 10_000
SUBSCRIPTIONS_MAX: Final = 100_000
"""Limit on retained subscriptions across all closed connections. The oldest are dropped first."""

_REASON_TEXTS: Final = {int(reason): reason.text for reason in CloseReason}


class RecentFailures:
    """Holds a bounded number of refused logins."""

    def __init__(self) -> None:
        self._logins: deque[float] = deque(maxlen=LOGINS_MAX)
        self._total = 0
        self._last_ip = ""

    def on_login_refused(self, ip: str, now_s: float) -> None:
        self._logins.append(now_s)
        self._total, self._last_ip = self._total + 1, ip

    def logins(self, now_s: float) -> LoginFailures:
        while self._logins and self._logins[0] < now_s - LOGIN_WINDOW_S:
            self._logins.popleft()
        return LoginFailures(self._total, len(self._logins), self._logins[0] if self._logins else 0, self._last_ip)


def sum_login_failures(routers: Sequence[LoginFailures]) -> LoginFailures:
    """Combine the failures of a node's routers."""
    recent = [each for each in routers if each.recent]
    return LoginFailures(
        sum(each.total for each in routers),
        sum(each.recent for each in recent),
        min((each.since_s for each in recent), default=0),
        recent[0].last_ip if recent else "",
    )


class ClosedConnection(Struct, frozen=True, kw_only=True):
    """A closed connection. `stopped_ns` is wall-clock time and `metadata` is JSON."""

    cid: int
    account: int | None
    reason: int
    stopped_ns: int
    metadata: bytes
    final_stats: FinalStats = FinalStats()
    subscriptions: list[SubscriptionView]

    @property
    def view(self) -> ConnectionView:
        """The connection's final state."""
        return ConnectionView(
            self.cid, self.account, **asdict(self.final_stats), metadata=self.metadata, accept_info=None
        )

    @property
    def reason_text(self) -> str:
        """The close reason as shown in monitoring."""
        return _REASON_TEXTS[self.reason]


class ClosedRing:
    """Holds the most recently closed connections."""

    __slots__ = ("_ring", "_subscriptions", "handshake_failures")

    def __init__(self, connections_max: int) -> None:
        self._ring: deque[ClosedConnection] = deque(maxlen=max(connections_max, 0))
        self._subscriptions = 0
        self.handshake_failures = 0
        """Connections closed before handover, which the engine's totals do not include."""

    def __len__(self) -> int:
        return len(self._ring)

    def __iter__(self) -> Iterator[ClosedConnection]:
        """Iterate from oldest to newest."""
        return iter(self._ring)

    def add(self, closed: ClosedConnection) -> None:
        """Add a connection, evicting the oldest if the ring is full."""
        ring = self._ring
        if not ring.maxlen:
            return
        if len(ring) == ring.maxlen:
            self._subscriptions -= len(ring[0].subscriptions)
        ring.append(closed)
        if closed.subscriptions:
            self._subscriptions += len(closed.subscriptions)
            self._trim_subscriptions()

    def add_handshake_failure(self, closed: ClosedConnection) -> None:
        """Add a connection that closed before handover to the engine."""
        self.handshake_failures += 1
        self.add(closed)

    def resize(self, connections_max: int) -> None:
        """Change the capacity, keeping the newest entries."""
        self._ring = deque(self._ring, maxlen=max(connections_max, 0))
        self._subscriptions = sum(len(closed.subscriptions) for closed in self._ring)

    def _trim_subscriptions(self) -> None:
        if self._subscriptions <= SUBSCRIPTIONS_MAX:
            return
        for closed in self._ring:
            self._subscriptions -= len(closed.subscriptions)
            closed.subscriptions.clear()
            if self._subscriptions <= SUBSCRIPTIONS_MAX // 2:
                return
