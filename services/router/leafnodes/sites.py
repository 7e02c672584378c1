"""What a hub knows about the edge sites that are connected to it, or have been. Times are Unix seconds."""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final, NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.leafnodes.registry import LeafPeer
from natsfleet.router.leafnodes.site_status import make_printable, parse_status
from natsfleet.shared.system.reports import SITE_NAME_CHARS_MAX, SITE_TITLE_CHARS_MAX, SITES_MAX, EdgeSite
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import InvalidJsonError

BURST_MAX: Final = 100
"""A site may send so many statuses at once, as after a stall of its link, and then one a second."""
DEPARTED_BYTES_MAX: Final = 16 << 20
"""Sites choose their names and texts, so their number alone does not keep the `NODEZ` response small."""
_SERVER_ID: Final = re.compile(r"N[A-Z2-7]{55}")


class _Key(NamedTuple):
    name: str
    account: str


class _Departure(NamedTuple):
    site: EdgeSite
    forgotten_s: float
    size_bytes: int


class _Connection(Struct):
    site: EdgeSite
    sends_status: bool
    allowance: float = BURST_MAX
    counted_s: float = 0
    has_warned: bool = False

    def describe(self, *, is_lagging: bool) -> EdgeSite:
        """While the site's input lags, a status with a larger backlog may be waiting behind it."""
        if not is_lagging or self.site.status is None:
            return self.site
        return replace(self.site, status=replace(self.site.status, is_counted=False))


def _key(site: EdgeSite) -> _Key:
    return _Key(site.label, site.account)


def _lasting_name(name: str) -> str:
    """A server without a name uses its ID, which changes with every start."""
    return "" if _SERVER_ID.fullmatch(name) else name


class Sites:
    """A status belongs to the connection that it arrived on, and cannot name another site."""

    def __init__(self, log: Logger) -> None:
        self._log = log
        self._connections: dict[int, _Connection] = {}
        self._departed: dict[_Key, _Departure] = {}
        """The oldest first."""
        self._departed_bytes = 0
        self._has_overflowed = False

    def on_connected(self, peer: LeafPeer, *, sends_status: bool) -> None:
        # A site that sends a status names its own version there, and must not appear with a second one until then.
        version = "" if sends_status else make_printable(peer.version, SITE_NAME_CHARS_MAX)
        site = EdgeSite(peer.name, peer.account, peer.ip, "", peer.started_ns / 1e9, nats_version=version)
        site = replace(site, member=peer.member)
        self._connections[peer.cid] = _Connection(site, sends_status)

    def find(self, cid: int, *, is_lagging: bool) -> EdgeSite | None:
        connection = self._connections.get(cid)
        return None if connection is None else connection.describe(is_lagging=is_lagging)

    def set_settings(self, cid: int, settings: str, *, takes_settings: bool) -> None:
        if (connection := self._connections.get(cid)) is not None:
            connection.site = replace(connection.site, settings=settings, takes_settings=takes_settings)

    def count_message(self, peer: LeafPeer, now_s: float) -> bool:
        """Count a message in which a site describes itself. Return False if it sends too many."""
        connection = self._connections[peer.cid]
        connection.allowance = min(connection.allowance + max(now_s - connection.counted_s, 0), BURST_MAX) - 1
        connection.counted_s = now_s
        if connection.allowance < 0:
            self._log.error(f"{peer.log_prefix} - The leafnode sends its status too often", About(peer.account))
        return connection.allowance >= 0

    def on_info(self, peer: LeafPeer, text: bytes, now_s: float) -> bool:
        """Take a site's status. Return False if the site sends too many."""
        connection = self._connections.get(peer.cid)
        if connection is None or not connection.sends_status or b'"site_status"' not in text:
            return True
        if not self.count_message(peer, now_s):
            return False
        try:
            connection.site = replace(connection.site, status=parse_status(text), reported_s=now_s, status_error="")
        except InvalidJsonError as error:
            reason = make_printable(str(error), SITE_TITLE_CHARS_MAX)
            connection.site = replace(connection.site, status_error=reason)
            if not connection.has_warned:
                connection.has_warned = True
                self._log.warn(f"{peer.log_prefix} - Ignoring an invalid status: {quote(reason)}", About(peer.account))
        return True

    def on_closed(self, cid: int, *, reason: str, now_s: float, silent_s: float) -> None:
        """Keep the site's last state. Its link may have been dead for `silent_s` already."""
        if (connection := self._connections.pop(cid, None)) is None or not connection.site.name:
            return
        site = connection.site
        site = replace(site, name=_lasting_name(site.name), reason=reason, since_s=now_s, lost_s=now_s - silent_s)
        earlier = self._forget(_key(site))
        if earlier is not None and connection.sends_status and site.status is None:
            # A connection that ends before its first status does not show that anything has been sent.
            site = replace(site, status=earlier.status, reported_s=earlier.reported_s, lost_s=earlier.lost_s)
        departure = self._departed[_key(site)] = _Departure(site, site.forgotten_s, len(msgspec.json.encode(site)))
        self._departed_bytes += departure.size_bytes
        while len(self._departed) > SITES_MAX or self._departed_bytes > DEPARTED_BYTES_MAX:
            oldest = self._forget(next(iter(self._departed)))
            if oldest is not None and now_s < oldest.forgotten_s and not self._has_overflowed:
                self._has_overflowed = True
                self._log.warn("Too many leafnodes have disconnected; the earliest are no longer reported")

    def _forget(self, key: _Key) -> EdgeSite | None:
        if (departure := self._departed.pop(key, None)) is None:
            return None
        self._departed_bytes -= departure.size_bytes
        return departure.site

    def on_connected_elsewhere(self, *, name: str, account: str, ip: str) -> None:
        """Forget a departure, because another node of the hub now knows more about the site."""
        self._forget(_Key(_lasting_name(name) or ip, account))

    def forget_revoked(self, names: Container[str], account: str) -> None:
        """Forget the departures of the sites that are not meant to return."""
        for key in [key for key in self._departed if key.name in names and key.account == account]:
            self._forget(key)

    @property
    def has_departed(self) -> bool:
        return bool(self._departed)

    def list_connected(self, *, lagging: Container[int]) -> list[EdgeSite]:
        return [each.describe(is_lagging=cid in lagging) for cid, each in self._connections.items()]

    def list_departed(self, now_s: float) -> list[EdgeSite]:
        """Return the sites that have not connected to this node again. They may have connected to another."""
        connected = {(each.site.name, each.site.account) for each in self._connections.values()}
        connected |= {(each.site.ip, each.site.account) for each in self._connections.values()}
        return [each.site for key, each in self._departed.items() if key not in connected and now_s < each.forgotten_s]
