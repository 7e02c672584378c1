"""What other servers have reported about their connections, and when to ask them again.

CONNS events carry each change but can be lost. A server is therefore asked for all its counts when it is first seen and
after any interruption. Times are monotonic nanoseconds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from natsfleet.router.connections.counts import ZERO, Count, ReportedCounts
from natsfleet.shared.system.heartbeat import ACCOUNT_INTERVAL_NS, SECOND_NS
from natsfleet.shared.system.known_servers import SERVER_TIMEOUT_NS, SERVERS_MAX

MISSED_PROBES_MAX: Final = 5
"""A server's connections stop counting once it has ignored this many probes in a row."""
SNAPSHOT_RETRY_NS: Final = 2 * SECOND_NS
COUNT_LIFETIME_NS: Final = ACCOUNT_INTERVAL_NS * 3 // 2
"""Servers repeat every count except zero, so a count that is not repeated has become zero."""


class _Server:
    __slots__ = ("asked_ns", "heard_ns", "is_current", "missed_probes", "reported_ns")

    def __init__(self, now_ns: int) -> None:
        self.heard_ns = now_ns
        self.asked_ns = now_ns - SNAPSHOT_RETRY_NS
        self.is_current = False
        self.missed_probes = 0
        self.reported_ns: dict[str, int] = {}
        """When each count arrived, oldest first."""


class RemoteServers:
    """Keeps `counts` in line with the reports of other servers, which are identified by ID."""

    __slots__ = ("_counts", "_is_limited", "_servers")

    def __init__(self, counts: ReportedCounts[str], *, is_limited: Callable[[str], bool]) -> None:
        self._counts = counts
        self._is_limited = is_limited
        self._servers: dict[str, _Server] = {}

    def is_current(self, server_id: str) -> bool:
        """Return whether all counts of a server are known."""
        return server_id in self._servers and self._servers[server_id].is_current

    def on_alive(self, server_id: str, now_ns: int) -> bool:
        """Record any message from a server. Return whether to ask it for a snapshot of its counts now."""
        if (server := self._heard(server_id, now_ns)) is None:
            return False
        if server.is_current or now_ns - server.asked_ns < SNAPSHOT_RETRY_NS:
            return False
        server.asked_ns = now_ns
        return True

    def on_count(self, server_id: str, account: str, count: Count, *, now_ns: int) -> None:
        """Record a CONNS event."""
        if (server := self._heard(server_id, now_ns)) is not None:
            self._counts.update(server_id, {account: count})
            server.reported_ns.pop(account, None)
            if count != ZERO:
                server.reported_ns[account] = now_ns

    def on_snapshot(self, server_id: str, counts: Mapping[str, Count], *, now_ns: int) -> None:
        """Record all counts of a server."""
        if (server := self._heard(server_id, now_ns)) is not None:
            self._counts.replace(server_id, counts)
            server.reported_ns = dict.fromkeys(counts, now_ns)
            server.is_current = True

    def on_interrupted(self, server_id: str) -> None:
        """Note that events from a server may have been lost."""
        if (server := self._servers.get(server_id)) is not None:
            server.is_current = False

    def remove(self, server_id: str) -> None:
        """Release the connections of a server that has stopped or cannot be reached."""
        self._servers.pop(server_id, None)
        self._counts.replace(server_id, {})

    def tick(self, now_ns: int) -> list[str]:
        """Release outdated counts, and return the servers to probe: those whose failure or return would matter."""
        probed = []
        for server_id, server in tuple(self._servers.items()):
            if now_ns - server.heard_ns > SERVER_TIMEOUT_NS:
                self.remove(server_id)
                continue
            self._expire_counts(server_id, server, now_ns)
            if server.missed_probes > 1:
                server.is_current = False
            if server.missed_probes == MISSED_PROBES_MAX:
                self._counts.replace(server_id, {})
            if not server.is_current or any(map(self._is_limited, self._counts.of(server_id))):
                server.missed_probes += 1
                probed.append(server_id)
        return probed

    def _expire_counts(self, server_id: str, server: _Server, now_ns: int) -> None:
        expired = []
        for account, reported_ns in server.reported_ns.items():
            if now_ns - reported_ns <= COUNT_LIFETIME_NS:
                break
            expired.append(account)
        for account in expired:
            del server.reported_ns[account]
        self._counts.update(server_id, dict.fromkeys(expired, ZERO))

    def _heard(self, server_id: str, now_ns: int) -> _Server | None:
        server = self._servers.get(server_id)
        if server is None and len(self._servers) < SERVERS_MAX:
            server = self._servers[server_id] = _Server(now_ns)
        if server is not None:
            server.heard_ns, server.missed_probes = now_ns, 0
        return server
