"""An abstract model of Raft groups: leadership, commits and replication, without messages.

A connected quorum elects a leader and commits, membership changes on request, and a replica that loses its data rejoins
under a new peer ID. A stream without a quorum resumes once all its assigned nodes are connected. `engine/sim` verifies
that the engine provides these guarantees. This model assumes them in order to test the control plane.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

Peer = tuple[int, int]
META = 0
LEASE_S = 1.0
"""How long a leader survives without a quorum. Also the base election timeout."""


class InvariantError(Exception):
    """The simulation violated a safety or liveness invariant."""


@dataclass
class Replica:
    """A replica's persistent state: its peer ID, its log length, and whether it was ever a voter.

    `assigned` are the nodes that a recovery waits for.
    """

    peer: Peer
    last_index: int = 0
    was_member: bool = False
    assigned: tuple[int, ...] = ()


@dataclass
class Group:
    """A Raft group. `nodes` is the target placement requested by membership change `change_id`."""

    number: int
    members: set[Peer]
    nodes: tuple[int, ...]
    log: list[bytes] = field(default_factory=list)
    proposed: list[bytes] = field(default_factory=list)
    compacted_index: int = 0
    replicas: dict[int, Replica] = field(default_factory=dict)
    leader: int = 0
    term: int = 1
    change_id: int = 0
    completed_change: int = 0
    reported_change: int = -1
    quorum_lost_at: float = -1.0
    leaderless_since: float = 0.0
    configs: dict[int, bytes] = field(default_factory=dict)
    """A stream's configurations, by the index of the entry that set each."""


class RaftModel:
    """All Raft groups. `reaches` returns whether two nodes are running and connected."""

    def __init__(self, rng: random.Random, reaches: Callable[[int, int], bool]) -> None:
        self._rng = rng
        self.reaches = reaches
        self.by_number: dict[int, Group] = {}
        self.snapshot = (0, b"")
        """The meta leader's latest snapshot, sent to lagging followers."""

    def create(self, number: int, me: Peer, initial_voters: Collection[Peer]) -> None:
        """Create a node's replica of a new group with the given initial voters."""
        group = self.by_number.get(number)
        if group is None:
            group = self.by_number[number] = Group(number, set(), ())
        if not group.members:
            group.members = set(initial_voters)
            group.nodes = group.nodes or tuple(node for node, _ in initial_voters)
        elif len(initial_voters) == 1:
            raise InvariantError(f"group {number} was bootstrapped a second time, by node {me[0]}")
        group.replicas[me[0]] = Replica(me, was_member=True)

    def join(self, number: int, node: int) -> None:
        """Create an empty replica that waits to be added to a group, which may not exist yet."""
        self.by_number.setdefault(number, Group(number, set(), ()))
        self.by_number[number].replicas[node] = Replica((node, self._rng.getrandbits(31) | 1))

    def reachable_voters(self, group: Group, node: int) -> set[Peer]:
        """Return the voters that `node` can reach and that still have their data."""
        peers = (replica.peer for other, replica in group.replicas.items() if self.reaches(node, other))
        return {peer for peer in peers if peer in group.members}

    def has_quorum(self, group: Group, node: int) -> bool:
        """Return whether `node` can reach a quorum."""
        return len(self.reachable_voters(group, node)) > len(group.members) // 2

    def commit(self, group: Group, data: bytes) -> bool:
        """Replicate an entry to a random quorum. Return False if there is no leader with a quorum."""
        if not group.leader or not self.has_quorum(group, group.leader):
            return False
        group.log.append(data)
        others = sorted(peer for peer in self.reachable_voters(group, group.leader) if peer[0] != group.leader)
        leader_replica = group.replicas[group.leader]
        needed = len(group.members) // 2 + (leader_replica.peer not in group.members)
        for node, _ in self._rng.sample(others, needed):
            group.replicas[node].last_index = len(group.log)
        leader_replica.last_index = len(group.log)
        return True

    def change(self, group: Group, change_id: int, nodes: Collection[int]) -> None:
        """Request a membership change."""
        if change_id <= group.change_id:
            group.reported_change = min(group.reported_change, group.completed_change - 1)
        else:
            group.change_id, group.nodes = change_id, tuple(nodes)

    def transfer(self, group: Group, leader: int, transferee: int) -> None:
        """Transfer leadership to `transferee`, or to any reachable voter if it is 0."""
        candidates = [
            node
            for node, _ in sorted(self.reachable_voters(group, leader))
            if node != leader and transferee in (0, node)
        ]
        if group.leader == leader and candidates:
            self._lose_leader(group, 0.0)
            group.leader, group.reported_change = self._rng.choice(candidates), group.completed_change - 1
            group.replicas[group.leader].last_index = len(group.log)

    def _lose_leader(self, group: Group, now: float) -> None:
        group.leader, group.leaderless_since, group.quorum_lost_at = 0, now, -1.0
        group.term += 1
        if self._rng.random() < 0.5:
            group.proposed.clear()  # otherwise the next leader inherits them

    def tick(self, group: Group, now: float) -> int | None:
        """Advance the group. Return the ID of a completed membership change that the leader must report, if any."""
        self._check_quorum(group, now)
        if not group.leader:
            self._elect(group, now)
        if not group.leader or not self.has_quorum(group, group.leader):
            return None
        while group.proposed and self.commit(group, group.proposed[0]):
            del group.proposed[0]
        for node, replica in group.replicas.items():
            if self.reaches(group.leader, node) and self._rng.random() < 0.5:
                replica.last_index = len(group.log)
        self._reconfigure(group)
        if group.completed_change > group.reported_change and group.change_id == group.completed_change:
            group.reported_change = group.completed_change
            return group.completed_change
        return None

    def _check_quorum(self, group: Group, now: float) -> None:
        if not group.leader:
            return
        if not self.reaches(group.leader, group.leader) or group.leader not in group.replicas:
            self._lose_leader(group, now)
        elif self.has_quorum(group, group.leader):
            group.quorum_lost_at = -1.0
        elif group.quorum_lost_at < 0:
            group.quorum_lost_at = now
        elif now > group.quorum_lost_at + LEASE_S:
            self._lose_leader(group, now)

    def _elect(self, group: Group, now: float) -> None:
        if len(group.members) > 1 and now < group.leaderless_since + LEASE_S * (0.3 + self._rng.random()):
            return
        candidates = [
            node for node, _ in sorted(group.members) if node in group.replicas and self.has_quorum(group, node)
        ]
        candidates = [node for node in candidates if group.replicas[node].peer in group.members]
        if not candidates:
            self._recover(group)
            return
        voters = self.reachable_voters(group, self._rng.choice(candidates))
        best = max(group.replicas[node].last_index for node, _ in voters)
        if best < len(group.log):
            raise InvariantError(f"group {group.number} has lost entries after {best} of {len(group.log)}")
        leaders = [node for node, _ in sorted(voters) if group.replicas[node].last_index == best]
        group.leader, group.reported_change = self._rng.choice(leaders), group.completed_change - 1

    def _recover(self, group: Group) -> None:
        """Make the assigned nodes the voters, if one of them has been a voter and reaches all that any of them knows."""
        for node, replica in sorted(group.replicas.items()):
            asked = {
                each for known in replica.assigned if known in group.replicas for each in group.replicas[known].assigned
            }
            asked.update(replica.assigned)
            if (
                replica.was_member
                and node in asked
                and all(each in group.replicas and self.reaches(node, each) for each in asked)
            ):
                best = max(group.replicas[each].last_index for each in asked)
                was_given_up = any(b'"abandoned"' in entry for entry in self.by_number[META].log)
                if best < len(group.log) and not was_given_up:
                    raise InvariantError(f"group {group.number} has resumed without the entries after {best}")
                del group.log[best:]
                group.configs = {index: config for index, config in group.configs.items() if index <= best}
                for other, each in group.replicas.items():
                    each.last_index, each.was_member = min(each.last_index, best), each.was_member or other in asked
                group.members, group.nodes = {group.replicas[each].peer for each in asked}, tuple(sorted(asked))
                group.change_id = group.completed_change = 0
                return

    def _reconfigure(self, group: Group) -> None:
        """Add the replicas that have joined and remove those outside the target placement."""
        new_voters: set[Peer] = set()
        for node in group.nodes:
            replica = group.replicas.get(node)
            existing = next((peer for peer in group.members if peer[0] == node), None)
            if replica is not None and self.reaches(group.leader, node):
                new_voters.add(replica.peer)
            elif existing is not None:
                new_voters.add(existing)
            else:
                return
        reachable = {replica.peer for node, replica in group.replicas.items() if self.reaches(group.leader, node)}
        if new_voters != group.members:
            if len(new_voters & reachable) <= len(new_voters) // 2:
                return
            for node, _ in new_voters & reachable:
                group.replicas[node].last_index = len(group.log)
            for replica in group.replicas.values():
                replica.was_member |= replica.peer in new_voters
            group.members = new_voters
            group.reported_change = group.completed_change - 1
        group.completed_change = group.change_id
        if group.leader not in group.nodes:
            group.leader = self._rng.choice(sorted(node for node, _ in new_voters & reachable))
            group.term += 1
            group.reported_change = group.completed_change - 1
