"""Tracks the leader of each Raft group, and lets tasks wait for leader changes."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import Final

from natsfleet.jetstream_node.meta.signals import GroupSignals
from natsfleet.shared.engine.operations import META

STEP_DOWN_MEMORY_NS: Final = 4_000_000_000
"""How long a former leader remembers its step-down. No request waits longer."""
TRANSFER_TIMEOUT_S: Final = 0.5
"""Maximum time for which a leader holds back new requests during a leadership transfer."""
ADMISSION_TIMEOUT_S: Final = 3.0
"""Maximum time for which a response waits until new nodes vote in the meta group."""


def epoch(term: int) -> int:
    """Return the number of recoveries from a lost quorum that started before a Raft term."""
    return term >> 32


class LeaderTracker:
    """The known leaders of this node's Raft groups.

    `on_change` gets each group whose leader or term may have changed, and `META` when a node goes offline.
    """

    def __init__(self, local_id: int, on_change: Callable[[int], None] = lambda group: None) -> None:
        self._on_change = on_change
        self.local_id = local_id
        self.elections_won = 0
        self._leaders: dict[int, tuple[int, int]] = {}
        self._offline: set[int] = set()
        self._step_downs: dict[int, int] = {}
        """Their times, oldest first. An entry outlives the replica, because earlier requests may still be queued."""
        self._terms: dict[int, int] = {}
        self._transferring: set[int] = set()
        self._joining: set[int] = set()
        """The nodes that this node has admitted as the meta leader, and that do not vote in the meta group yet."""
        self._signals = GroupSignals()

    def update(self, group: int, leader: int, *, term: int) -> None:
        """Record a group's leader, or 0 if it has none."""
        is_reelected = leader not in (0, self.local_id) and term != self.term(group)
        self._terms[group] = term
        previous = self._leaders.get(group, (0, 0))[0]
        if previous != leader or is_reelected:
            self._leaders[group] = leader, time.time_ns()
            self.elections_won += leader == self.local_id and term > 1
            if previous == self.local_id:
                self._record_step_down(group)
                self._transferring.discard(group)
        self._signals.notify(group)
        self._on_change(group)

    def _record_step_down(self, group: int) -> None:
        now_ns, step_downs = time.monotonic_ns(), self._step_downs
        step_downs.pop(group, None)
        step_downs[group] = now_ns
        while step_downs[oldest := next(iter(step_downs))] + STEP_DOWN_MEMORY_NS < now_ns:
            del step_downs[oldest]

    def forget(self, group: int) -> None:
        """Drop the state of a group that this node has left."""
        self._leaders.pop(group, None)
        self._terms.pop(group, None)
        self._on_change(group)
        self._transferring.discard(group)

    def mark_offline(self, node_id: int) -> None:
        """Treat the groups led by an unreachable node as leaderless until it returns or they elect another leader."""
        self._offline.add(node_id)
        self._on_change(META)

    def mark_online(self, node_id: int) -> None:
        """Mark a node as reachable. If it has restarted, Raft reports that the groups which it led have no leader."""
        if node_id in self._offline:
            self._offline.remove(node_id)
            for group in self._leaders:
                self._signals.notify(group)

    def list_offline(self) -> list[int]:
        """Return the nodes that are marked as unreachable."""
        return sorted(self._offline)

    def leader_of(self, group: int) -> int:
        """Return the ID of the group's leader, or 0 if none is known or it is unreachable."""
        leader = self._leaders.get(group, (0, 0))[0]
        return 0 if leader in self._offline else leader

    def term(self, group: int) -> int:
        """Return the Raft term as of the last role change."""
        return self._terms.get(group, 0)

    def since_ns(self, group: int) -> int:
        """Return the wall-clock time of the last leader change."""
        return self._leaders.get(group, (0, 0))[1]

    def is_leader(self, group: int) -> bool:
        """Return whether this node leads the group."""
        return self.leader_of(group) == self.local_id

    def begin_transfer(self, group: int) -> None:
        """Record the start of a leadership transfer, during which new requests wait."""
        if self.is_leader(group):
            self._transferring.add(group)
            self._on_change(group)

    def end_transfer(self, group: int) -> None:
        """Record that a transfer has failed."""
        self._transferring.discard(group)
        self._signals.notify(group)

    def begin_admission(self, node_id: int) -> None:
        """Record that a new node can get replicas, although it does not vote in the meta group yet."""
        self._joining.add(node_id)

    def end_admission(self, voters: Collection[int]) -> None:
        """Record that these nodes vote in the meta group."""
        self._joining.difference_update(voters)
        self._signals.notify(META)

    async def wait_admitted(self, nodes: Collection[int]) -> None:
        """Wait until these nodes vote in the meta group. One that does not in time delays no later request."""
        await self._signals.wait_for(META, lambda: self._joining.isdisjoint(nodes), timeout_s=ADMISSION_TIMEOUT_S)
        self._joining.difference_update(nodes)

    def is_serving_leader(self, group: int) -> bool:
        """Return whether this node leads the group and is not giving it up."""
        return self.is_leader(group) and group not in self._transferring

    def is_transferring(self, group: int) -> bool:
        """Return whether this node is transferring leadership or recently stepped down."""
        return group in self._transferring or self._recently_stepped_down(group)

    def has_left(self, group: int, peers: Collection[int]) -> bool:
        """Return whether this node has just stepped down to leave the group to `peers`. Their leader will not contact it."""
        return self.local_id not in peers and not self.leader_of(group) and self._recently_stepped_down(group)

    def _recently_stepped_down(self, group: int) -> bool:
        is_recent = group in self._step_downs and time.monotonic_ns() < self._step_downs[group] + STEP_DOWN_MEMORY_NS
        return is_recent and not self.is_leader(group)

    async def wait_for_leader(self, group: int, *, timeout_s: float) -> int:
        """Wait until the group has a leader and return its ID, or 0 on timeout."""
        if group in self._transferring:
            await self._signals.wait_for(group, lambda: group not in self._transferring, timeout_s=TRANSFER_TIMEOUT_S)
        if leader := self.leader_of(group):
            return leader
        return await self._signals.wait_for(group, lambda: self.leader_of(group), timeout_s=timeout_s)

    async def wait_stepped_down(self, group: int, *, timeout_s: float) -> None:
        """Wait until this node no longer leads the group."""
        await self._signals.wait_for(group, lambda: not self.is_leader(group), timeout_s=timeout_s)
