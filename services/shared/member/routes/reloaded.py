"""What a reload of the `cluster` block asks of the connections to other servers (reference: operations 2.2, 4.2). Pure.

Permissions and limits hold for all of them at once and are the carrier's to change; whom to tell is the mesh's (`follow`).
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import Struct

from services.shared.config.options.cluster import ClusterOptions
from services.shared.member.compression import needs_another_handshake
from services.shared.member.routes.actions import Drop
from services.shared.member.routes.peer import Peer
from services.shared.wire.close_reasons import CloseReason


class Renewal(Struct, frozen=True, kw_only=True):
    """Connections to be dropped, those whose password is asked again, and configured routes that are gone or new."""

    drops: tuple[Drop, ...]
    recheck: tuple[Peer, ...]
    gone: tuple[str, ...]
    new: tuple[str, ...]


def renewal(*, old: ClusterOptions, new: ClusterOptions, peers: Iterable[Peer]) -> Renewal:
    """Compares two cluster blocks for those who are connected.

    Whoever was dialled for a route that is configured no more has to go, and so has a connection that another mode of
    compression has to be agreed on for. Only those who dialled us have shown a password.
    """
    peers = tuple(peers)
    gone = tuple(url for url in dict.fromkeys(old.routes) if url not in new.routes)
    dropped = {peer.cid: CloseReason.ROUTE_REMOVED for peer in peers if peer.url in gone}
    if old.compression.mode != new.compression.mode:
        for peer in peers:
            if needs_another_handshake(peer.compression, new.compression.mode):
                dropped.setdefault(peer.cid, CloseReason.CLIENT_CLOSED)
    asked_again = (old.user, old.password) != (new.user, new.password)
    return Renewal(
        drops=tuple(Drop(cid=cid, reason=reason) for cid, reason in dropped.items()),
        recheck=tuple(peer for peer in peers if asked_again and peer.connect is not None and peer.cid not in dropped),
        gone=gone,
        new=tuple(url for url in dict.fromkeys(new.routes) if url not in old.routes),
    )
