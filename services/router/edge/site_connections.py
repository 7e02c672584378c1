"""Limits the connections of each site at one node, and with them everything that is limited for a connection."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from natsfleet.shared.system.enrolment import SiteRecord

CONNECTIONS_MAX: Final = 8
"""A clustered site may have one more for each of its servers."""


class SiteConnections:
    """`open_cids` has the connections that have not closed."""

    def __init__(self, open_cids: Container[int]) -> None:
        self._open_cids = open_cids
        self._by_site: dict[str, list[int]] = {}

    def add(self, site: SiteRecord, cid: int) -> list[int]:
        """Return the connections to close. Those are the oldest, which may be dead without the hub knowing it."""
        limit = CONNECTIONS_MAX + len(site.servers)
        cids = [each for each in (*self._by_site.get(site.name, ()), cid) if each in self._open_cids]
        self._by_site[site.name] = cids[-limit:]
        return cids[:-limit]
