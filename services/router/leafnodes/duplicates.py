"""Tells two running sites with one name from one site that has restarted. Times are Unix seconds.

A server gets a new ID with each start, and its previous connection may stay open until the pings time out. Two IDs
under one name therefore prove nothing by themselves.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from natsfleet.shared.system.reports import DuplicateLeafnode
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.quote import quote

REMEMBERED_MAX: Final = 10_000
"""The limit on replaced servers, and that on duplicates. The oldest are forgotten first."""
REPORTED_S: Final = 60.0
"""A duplicate is reported for this long after it was last seen."""


class SiteName(NamedTuple):
    """Servers in different clusters or accounts may have the same name."""

    account: str
    cluster: str
    name: str


class Site(Struct, frozen=True, array_like=True):
    """A leafnode server that has connected to a hub. The hub's nodes exchange these."""

    name: SiteName
    server_id: str
    ip: str


class _Sighting(NamedTuple):
    duplicate: DuplicateLeafnode
    last_s: float


class Duplicates:
    """Logs each duplicate when it is found, and lists the current ones."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._replaced: dict[str, None] = {}
        """Server IDs, the oldest first."""
        self._sightings: dict[SiteName, _Sighting] = {}

    def on_replaced(self, old: Site, new: Site, now_s: float) -> None:
        """Note that one connection has closed another. A server that comes back after that was still running."""
        if old.server_id == new.server_id:
            return
        if new.server_id in self._replaced:
            self.on_both_running(old, new, now_s)
        self._replaced[old.server_id] = None
        if len(self._replaced) > REMEMBERED_MAX:
            del self._replaced[next(iter(self._replaced))]

    def on_both_running(self, one: Site, other: Site, now_s: float) -> None:
        account, _, name = one.name
        earlier = self._sightings.pop(one.name, None)
        is_new = earlier is None or earlier.last_s < now_s - REPORTED_S
        if is_new:
            self._log.warn(
                f"Two leafnodes are named {quote(name)} in account {quote(account)}, at {one.ip} and {other.ip}. "
                "Give each site a server_name of its own",
                About(account),
            )
        since_s = now_s if earlier is None or is_new else earlier.duplicate.since_s
        duplicate = DuplicateLeafnode(name, account, sorted((one.ip, other.ip)), since_s)
        self._sightings[one.name] = _Sighting(duplicate, now_s)
        if len(self._sightings) > REMEMBERED_MAX:
            del self._sightings[next(iter(self._sightings))]

    def report(self, now_s: float) -> Iterable[DuplicateLeafnode]:
        return (each.duplicate for each in self._sightings.values() if each.last_s >= now_s - REPORTED_S)
