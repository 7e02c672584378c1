"""Peer discovery and liveness, based on announcements (`docs/design/raft.md#the-meta-group`)."""

from __future__ import annotations

import math
import time
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.roster import NODES_MAX, Roster
from natsfleet.jetstream_node.meta import bootstrap
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.telemetry.release import STORE_FORMAT_MIN
from natsfleet.shared.wire.internal_subjects import CLUSTER_PROTOCOL, HELLO

REJOIN_GRACE_NS: Final = 3_000_000_000
"""Time that a returning node needs to establish routes to all peers."""
ABSENT_AFTER_NS: Final = 10_000_000_000
"""A node that has been silent for this long is probably not just restarting."""
EXCLUSION_NS: Final = 30_000_000_000
"""For this long after the last step of its removal, a node gets no new replicas."""
OVERTAKEN_NS: Final = 1_000_000_000
"""For this long after the end of a peer's interest, an announcement of the same process may be an earlier one."""


class Membership:
    """Exchanges announcements and tracks which nodes are reachable."""

    def __init__(
        self,
        roster: Roster,
        leaders: LeaderTracker,
        machine: MetaStateMachine,
        publisher: Publisher,
        interest: InterestWatches,
        log: Logger,
    ) -> None:
        self._roster = roster
        self._leaders = leaders
        self._machine = machine
        self._publisher = publisher
        self._interest = interest
        self._log = log
        self.last_discovery_at = -math.inf
        """The trio time at which the newest peer first announced itself."""
        self._changed = trio.Event()
        self._warned: set[str] = set()
        self._online_since_ns: dict[int, int] = {}
        self._interested: set[int] = set()
        self._interest_ended_ns: dict[int, int] = {}
        self._started_ns = time.monotonic_ns()
        self._stalled_at: dict[int, float] = {}
        self._excluded_until_ns: dict[int, int] = {}
        self.conflict = ""
        """The error message while JetStream is suspended because another meta group holds data."""
        self.waiting_for = ""
        """Set while this node may still join another cluster's meta group. A first stream would prevent that."""

    @property
    def local(self) -> Announcement:
        """This node's announcement."""
        return self._roster.local

    def peers(self) -> dict[int, Announcement]:
        """Return the latest announcement of every other node, including offline ones."""
        return self._roster.peers()

    def nodes_without_stall(self, *, for_s: float) -> set[int]:
        """Return the online nodes whose disk is not stalled, except for peers that recovered within `for_s`."""
        since = trio.current_time() - for_s
        working = (node.node_id for node in self.online_nodes() if not node.is_stalled)
        return {node_id for node_id in working if self._stalled_at.get(node_id, -math.inf) < since}

    def update_local(self, **changes: object) -> None:
        """Change fields of this node's next announcement."""
        self._roster.local = replace(self.local, **changes)

    def broadcast(self) -> None:
        """Send this node's announcement.

        A new node poses as leaving until it has heard a peer. The peers answer that, but do not admit it, so it
        leaves no trace in a cluster that it turns out to refuse.
        """
        is_probing = not self.local.is_member and self.last_discovery_at == -math.inf
        data = (replace(self.local, is_leaving=True) if is_probing else self.local).encode()
        self._publisher.broadcast(HELLO, data)
        if self.local.has_gateway:
            self._publisher.broadcast(self._publisher.subjects.domain_hello, data)

    async def wait_changed(self, *, deadline: float) -> None:
        """Wait until a peer's announcement changes or `announce` is called."""
        with trio.move_on_at(deadline):
            await self._changed.wait()
        self._changed = trio.Event()

    def on_announcement(self, announcement: Announcement) -> None:
        """Handle a peer's announcement."""
        if announcement.protocol != CLUSTER_PROTOCOL:
            self.warn_once(
                announcement,
                f"uses cluster protocol {announcement.protocol}, but this node uses "
                f"{CLUSTER_PROTOCOL}; ignoring its traffic",
            )
            return
        if announcement.domain != self.local.domain:
            self.warn_once(
                announcement,
                f"is in domain {announcement.domain!r}, but this node is in "
                f"{self.local.domain!r}; ignoring its traffic",
            )
            return
        if announcement.store_format_max < STORE_FORMAT_MIN:
            self.warn_once(announcement, "runs a release before 1.2.0; ignoring it until it is upgraded")
            return
        if (previous := self._roster.observe(announcement, time.monotonic_ns())) != announcement:
            self._changed.set()
            if previous is None:
                self.last_discovery_at = trio.current_time()
        is_twin = (announcement.node_id, announcement.home) == (self._leaders.local_id, self.local.home)
        if is_twin and announcement.incarnation != self.local.incarnation:
            self.warn_once(
                announcement,
                "has the same node ID as this node; check for a duplicate server name or a copied store directory",
            )
        before = self._roster.peers().get(announcement.node_id)
        if (
            before is not None
            and before.incarnation == announcement.incarnation
            and self._has_just_gone(before.node_id)
        ):
            announcement = replace(announcement, is_leaving=True)
        was_online = self.is_online(announcement.node_id)
        if before is not None and before.is_stalled:
            self._stalled_at[announcement.node_id] = trio.current_time()
        if self._roster.update(announcement, time.monotonic_ns()):
            self._changed.set()
            if before is None:
                self._watch(announcement.node_id)
        if announcement.home == self.local.home and self.is_online(announcement.node_id):
            if not was_online:
                self._online_since_ns[announcement.node_id] = time.monotonic_ns()
            self._leaders.mark_online(announcement.node_id)

    def _watch(self, node_id: int) -> None:
        """Detect a failure early: interest in a peer's Raft subject ends with its process or its route."""
        if self._publisher.system is not None:
            self._interest.watch(
                self._publisher.system,
                self._publisher.subjects.raft(node_id),
                partial(self._on_interest, node_id),
            )

    def _on_interest(self, node_id: int, is_interested: bool) -> None:
        if is_interested:
            self._interested.add(node_id)
            self._interest_ended_ns.pop(node_id, None)
            self.announce()
            return
        if node_id in self._interested:
            self._interested.remove(node_id)
            self._interest_ended_ns[node_id] = time.monotonic_ns()
        self.mark_offline(node_id)

    def _has_just_gone(self, node_id: int) -> bool:
        """The engine reports the end of a peer's interest ahead of the announcements that it has queued."""
        ended_ns = self._interest_ended_ns.get(node_id)
        return ended_ns is not None and time.monotonic_ns() < ended_ns + OVERTAKEN_NS

    def mark_offline(self, node_id: int) -> None:
        """Mark a node as unreachable because its JetStream process exited or its route closed."""
        self._roster.mark_offline(node_id)
        self._leaders.mark_offline(node_id)

    def announce(self, server_id: str = "") -> None:
        """Request an immediate announcement, with a new server ID if one is given."""
        self._roster.local = replace(self.local, server_id=server_id or self.local.server_id)
        self._changed.set()

    def is_online(self, node_id: int) -> bool:
        """Return whether a node is currently reachable."""
        return self._roster.is_online(node_id, time.monotonic_ns())

    def is_absent(self, node_id: int) -> bool:
        """Return whether a node is unreachable, and has been for some time."""
        silent_ns = time.monotonic_ns() - max(self._roster.last_seen_ns(node_id), self._started_ns)
        return silent_ns > ABSENT_AFTER_NS and not self.is_online(node_id)

    def has_stopped(self, node_id: int) -> bool:
        """Return whether a node has shut down. One that has crashed looks like one that is cut off, and still runs."""
        return self._roster.has_announced_stop(self.cluster_of(node_id), node_id)

    def has_left_within(self, node_id: int, duration_ns: int) -> bool:
        """Return whether a node is unreachable, although it has announced itself that recently."""
        return not self.is_online(node_id) and time.monotonic_ns() < self._roster.last_seen_ns(node_id) + duration_ns

    def set_being_removed(self, node_id: int, *, is_being_removed: bool) -> None:
        """Begin, renew or end a node's exclusion from placement. It expires, because a removal can be abandoned."""
        self._excluded_until_ns[node_id] = time.monotonic_ns() + EXCLUSION_NS if is_being_removed else 0

    def is_being_removed(self, node_id: int) -> bool:
        """Return whether this node, as the meta leader, is moving the replicas off a node in order to remove it."""
        return time.monotonic_ns() < self._excluded_until_ns.get(node_id, 0)

    def is_stable(self, node_id: int) -> bool:
        """Return whether a node has been online long enough to have routes to all peers."""
        return (
            self.is_online(node_id) and time.monotonic_ns() >= self._online_since_ns.get(node_id, 0) + REJOIN_GRACE_NS
        )

    def online_nodes(self) -> list[Announcement]:
        """Return the announcements of all online nodes, starting with this one."""
        return self._roster.online_nodes(time.monotonic_ns())

    def domain_nodes(self) -> list[Announcement]:
        """Return the announcements of the other online nodes in the domain, including those of other meta groups."""
        return self._roster.domain_nodes(time.monotonic_ns())

    def cluster_of(self, node_id: int) -> str:
        """Return the name of a node's cluster, or an empty string if it is unknown."""
        if node_id == self.local.node_id:
            return self.local.cluster
        if (node := self._machine.nodes.get(node_id)) is not None:
            return node.cluster or self.local.home
        announcement = self._roster.peers().get(node_id)
        return announcement.cluster if announcement is not None else ""

    def is_in_other_cluster(self, node_id: int) -> bool:
        """Return whether a node is known to belong to another cluster than this one."""
        return self.cluster_of(node_id) not in ("", self.local.cluster)

    def name_of(self, node_id: int) -> str:
        """Return a node's server name."""
        node = self._machine.nodes.get(node_id)
        announcement = self.local if node_id == self.local.node_id else self._roster.peers().get(node_id)
        named = node or announcement
        return named.name if named is not None else f"Server name unknown at this time (peerID: {node_id})"

    def check_conflict(self) -> bool:
        """Update `conflict` from the online nodes and return whether it changed."""
        # Two meta groups in one cluster would both answer its clients, whatever their homes.
        rivals = [
            node for node in self.domain_nodes() if node.cluster == self.local.cluster and node.home != self.local.home
        ]
        conflict = bootstrap.describe_conflict([*self.online_nodes(), *rivals])
        if conflict == self.conflict:
            return False
        self.conflict = conflict
        if conflict:
            self._log.error(conflict)
        else:
            self._log.info("JetStream resumed: only one meta group remains")
        return True

    def warn_once(self, announcement: Announcement, message: str) -> None:
        """Log at most one warning per peer."""
        if announcement.server_id not in self._warned and len(self._warned) < NODES_MAX:
            self._warned.add(announcement.server_id)
            self._log.warn(f"JetStream: {announcement.name} {message}")
