"""Known peers and their liveness. The table is bounded, so bogus announcements cannot exhaust memory."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.shared.wire.base62 import short_hash

OFFLINE_AFTER_NS: Final = 5_000_000_000
"""A node is considered offline after this long without an announcement."""
NODES_MAX: Final = 1000


class Roster:
    """The latest announcement of each node in this domain. Peers are the nodes that have the same home as this one."""

    def __init__(self, local: Announcement) -> None:
        self.local = local
        self._peers: dict[int, tuple[Announcement, int]] = {}
        self._domain: dict[tuple[str, int], tuple[Announcement, int]] = {}

    def observe(self, announcement: Announcement, now_ns: int) -> Announcement | None:
        """Record a node of any meta group in the domain. Return its previous announcement, or None if it is new."""
        key = announcement.cluster, announcement.node_id
        before, _ = self._domain.get(key, (None, 0))
        if key == (self.local.cluster, self.local.node_id) or (before is None and len(self._domain) >= NODES_MAX):
            return announcement
        self._domain[key] = announcement, now_ns
        return before

    def domain_nodes(self, now_ns: int) -> list[Announcement]:
        """Return the other online nodes of all meta groups in the domain."""
        return [
            announcement
            for announcement, last_seen_ns in self._domain.values()
            if not announcement.is_leaving and now_ns - last_seen_ns < OFFLINE_AFTER_NS
        ]

    def update(self, announcement: Announcement, now_ns: int) -> bool:
        """Record a peer's announcement. Return whether it is new or has changed."""
        if announcement.domain != self.local.domain or announcement.node_id == self.local.node_id:
            return False
        before = self._peers.get(announcement.node_id)
        is_twin = before is not None and before[0].cluster != announcement.cluster
        if announcement.home != self.local.home:
            if not is_twin:
                self.mark_offline(announcement.node_id)
            return False
        if is_twin and not announcement.is_member:
            return False  # a new server with the name of one in another cluster
        if before is None and len(self._peers) >= NODES_MAX:
            return False
        self._peers[announcement.node_id] = announcement, now_ns
        return before is None or before[0] != announcement

    def mark_offline(self, node_id: int) -> None:
        """Mark a node as offline until its next announcement."""
        if node_id in self._peers:
            announcement, last_seen_ns = self._peers[node_id]
            self._peers[node_id] = replace(announcement, is_leaving=True), last_seen_ns

    def peers(self) -> dict[int, Announcement]:
        """Return the latest announcement of every other node, including offline ones."""
        return {node_id: announcement for node_id, (announcement, _) in self._peers.items()}

    def has_announced_stop(self, cluster: str, node_id: int) -> bool:
        """Return whether a node's own last word was that it leaves. `mark_offline` does not count."""
        announcement, _ = self._domain.get((cluster, node_id), (None, 0))
        return announcement is not None and announcement.is_leaving

    def last_seen_ns(self, node_id: int) -> int:
        """Return when a peer last announced itself, or 0."""
        return self._peers.get(node_id, (None, 0))[1]

    def is_online(self, node_id: int, now_ns: int) -> bool:
        """Return whether a node is currently reachable."""
        if node_id == self.local.node_id:
            return True
        announcement, last_seen_ns = self._peers.get(node_id, (None, 0))
        return announcement is not None and not announcement.is_leaving and now_ns - last_seen_ns < OFFLINE_AFTER_NS

    def online_nodes(self, now_ns: int) -> list[Announcement]:
        """Return the announcements of all online nodes, starting with this one."""
        return [
            self.local,
            *(announcement for node_id, announcement in self.peers().items() if self.is_online(node_id, now_ns)),
        ]


def peer_id(name: str) -> str:
    """Return the peer ID that the API reports for a server name."""
    return short_hash(name)
