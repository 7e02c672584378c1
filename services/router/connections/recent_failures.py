"""Refused logins and lost leafnodes, which the list of problems reports. Times are Unix seconds."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final

from services.shared.system.reports import DepartedLeafnode, LoginFailures

LOGIN_WINDOW_S: Final = 300
LOGINS_MAX: Final = 10_000
DEPARTURE_S: Final = 86_400
DEPARTURES_MAX: Final = 1_000


class RecentFailures:
    """Holds a bounded number of each."""

    def __init__(self) -> None:
        self._logins: deque[float] = deque(maxlen=LOGINS_MAX)
        self._total = 0
        self._last_ip = ""
        self._departed: dict[tuple[str, str], DepartedLeafnode] = {}

    def on_login_refused(self, ip: str, now_s: float) -> None:
        self._logins.append(now_s)
        self._total, self._last_ip = self._total + 1, ip

    def logins(self, now_s: float) -> LoginFailures:
        while self._logins and self._logins[0] < now_s - LOGIN_WINDOW_S:
            self._logins.popleft()
        return LoginFailures(self._total, len(self._logins), self._logins[0] if self._logins else 0, self._last_ip)

    def on_leafnode_closed(self, leafnode: DepartedLeafnode) -> None:
        key = leafnode.name or leafnode.ip, leafnode.account
        self._departed.pop(key, None)
        self._departed[key] = leafnode
        if len(self._departed) > DEPARTURES_MAX:
            del self._departed[next(iter(self._departed))]

    def departed(self, now_s: float) -> list[DepartedLeafnode]:
        """Return the last disconnect of each leafnode within a day. It may have connected again, here or elsewhere."""
        return [each for each in self._departed.values() if each.since_s > now_s - DEPARTURE_S]


def sum_login_failures(routers: Sequence[LoginFailures]) -> LoginFailures:
    """Combine the failures of a node's routers."""
    recent = [each for each in routers if each.recent]
    return LoginFailures(
        sum(each.total for each in routers),
        sum(each.recent for each in recent),
        min((each.since_s for each in recent), default=0),
        recent[0].last_ip if recent else "",
    )
