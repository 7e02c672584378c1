"""Determines which routes a reload adds, closes or reauthenticates.

The transport applies new permissions and limits, and `Mesh.reload` notifies peers.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from natsfleet.shared.cluster.compression import needs_reconnect
from natsfleet.shared.cluster.routes.mesh import Drop
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.wire.close_reasons import CloseReason


class RouteChanges(Struct, frozen=True, kw_only=True):
    """Routes to close or reauthenticate, and the configured URLs that were removed or added."""

    drops: tuple[Drop, ...]
    recheck: tuple[Peer, ...]
    removed: tuple[str, ...]
    added: tuple[str, ...]


def diff_routes(*, old: ClusterOptions, new: ClusterOptions, peers: Iterable[Peer]) -> RouteChanges:
    """Compare two cluster blocks.

    A route is closed if its URL was removed or its compression must be renegotiated. If the credentials changed,
    inbound routes are reauthenticated.
    """
    peers = tuple(peers)
    before, after = dict.fromkeys(old.routes), dict.fromkeys(new.routes)
    removed = dict.fromkeys(url for url in before if url not in after)
    dropped = {peer.cid: CloseReason.ROUTE_REMOVED for peer in peers if peer.url in removed}
    if old.compression.mode != new.compression.mode:
        for peer in peers:
            if needs_reconnect(peer.compression, new.compression.mode):
                dropped.setdefault(peer.cid, CloseReason.CLIENT_CLOSED)
    credentials_changed = (old.user, old.password, old.alternate_password) != (
        new.user,
        new.password,
        new.alternate_password,
    )
    return RouteChanges(
        drops=tuple(Drop(cid=cid, reason=reason) for cid, reason in dropped.items()),
        recheck=tuple(
            peer for peer in peers if credentials_changed and peer.connect is not None and peer.cid not in dropped
        ),
        removed=tuple(removed),
        added=tuple(url for url in after if url not in before),
    )
