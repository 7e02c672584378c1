"""Check `/safe-to-stop` against a Raft model over generated cluster states.

The model holds the true state, while nodes report only their local view. A leader may not have noticed a failure yet, a
deposed leader may still act as leader, and a node may not know about a new stream.
"""

import random
from collections import Counter
from itertools import combinations

from natsfleet.monitor.cluster.safe_stop import check_safe_to_stop
from natsfleet.shared.system.reports import Follower, Group, JetStreamReport, Replica

STATES = 3000


class ModelGroup:
    def __init__(self, rng, stream, nodes, fault):
        self.stream = stream
        self.voters = sorted(rng.sample(nodes, min(rng.choice([1, 2, 3, 3, 3, 3, 5]), len(nodes)))) if stream else nodes
        self.old_voters = rng.sample(nodes, 3) if fault() else []
        self.peers = sorted({*self.voters, *self.old_voters, *(node for node in nodes if fault() and fault())})
        self.leader = "" if fault() else rng.choice(self.voters)
        followers = [node for node in self.peers if node != self.leader]
        self.faults = {node: rng.choice(["behind", "wiped", "deposed", "unaware"]) for node in followers if fault()}

    def view(self, node):
        fault = self.faults.get(node)
        leader = node if fault == "deposed" else self.leader
        others = [
            Follower(peer, fault == "deposed" or self.faults.get(peer) != "behind")
            for peer in self.peers
            if peer != node
        ]
        replica = Replica(
            problem="not a voter" if fault == "wiped" or node not in self.voters else "" if leader else "no leader",
            leader=leader,
            term=1 if fault == "deposed" else 2,
            voters=self.voters,
            is_changing=bool(self.old_voters) and node == self.leader,
            followers=others if leader == node else [],
        )
        return Group(
            stream=self.stream,
            configured_replicas=len(self.voters),
            peers=self.peers,
            replica=replica if node in self.peers else None,
        )


class Model:
    def __init__(self, seed):
        rng = random.Random(seed)
        rate = rng.choice([0.02, 0.06, 0.15])

        def fault():
            return rng.random() < rate

        self.nodes = [f"n{number}" for number in range(1, rng.choice([3, 3, 4, 5, 7]) + 1)]
        self.faults = {node: rng.choice(["down", "lame duck", "full"]) for node in self.nodes[1:] if fault()}
        self.cuts = [set(pair) for pair in combinations(self.nodes, 2) if fault()]
        self.groups = [ModelGroup(rng, name, self.nodes, fault) for name in ("", "A", "B")]

    def reachable(self, node):
        return [other for other in self.nodes if self.faults.get(other) != "down" and {node, other} not in self.cuts]

    def report(self, node):
        return JetStreamReport(
            name=node,
            reachable=dict.fromkeys(self.reachable(node), ""),
            groups=[
                group.view(node) for group in self.groups if group.faults.get(node) != "unaware" or not group.stream
            ],
            is_lame_duck=self.faults.get(node) == "lame duck",
            storage_error="full" if self.faults.get(node) == "full" else "",
        )

    def can_commit(self, group, *, without=""):
        """Return whether some replica reaches a quorum of intact replicas in both the old and new configuration."""
        broken = {node for node, fault in group.faults.items() if fault != "unaware" or group.stream}
        intact = {*group.voters, *group.old_voters} - {without, *self.faults, *broken}
        configurations = [set(voters) for voters in (group.voters, group.old_voters) if voters]
        return any(
            all(2 * len(config & intact & set(self.reachable(node))) > len(config) for config in configurations)
            for node in intact
        )


def test_safe_result_never_loses_quorum():
    outcomes = Counter()
    for seed in range(STATES):
        model = Model(seed)
        result = check_safe_to_stop([model.report(node) for node in model.reachable("n1")])
        paused = {entry.stream for entry in result.would_pause}
        assert all(group.peers == ["n1"] for group in model.groups if group.stream in paused), seed
        harmed = {
            group.stream
            for group in model.groups
            if model.can_commit(group) and not model.can_commit(group, without="n1")
        }
        assert not (result.safe and harmed - paused), seed
        outcomes[result.safe, bool(harmed - paused)] += 1
    assert min(outcomes[True, False], outcomes[False, True]) > STATES // 6, outcomes
