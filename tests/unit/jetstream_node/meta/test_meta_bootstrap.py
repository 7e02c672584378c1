"""New nodes form exactly one meta group over an unreliable network."""

from __future__ import annotations

import random

import pytest

from natsfleet.jetstream_node.meta.bootstrap import Bootstrap, BootstrapVote, Join, PeerStatus, decide


class Node:
    """A simulated node. Its vote survives a restart; its view of its peers does not."""

    def __init__(self, node_id: int) -> None:
        self.node_id = node_id
        self.vote = BootstrapVote()
        self.is_member = False
        self.peers: dict[int, PeerStatus] = {}

    @property
    def status(self) -> PeerStatus:
        return PeerStatus(self.vote.voted_for, self.is_member)


class Cluster:
    """Simulated nodes whose messages are lost, delayed, duplicated and reordered."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.expected = self.rng.choice((2, 3, 4, 5))
        self.nodes = {node_id: Node(node_id) for node_id in self.rng.sample(range(1, 100), self.expected)}
        self.in_flight: list[tuple[int, int, PeerStatus]] = []
        self.bootstrappers: list[int] = []

    def step(self, *, loss: float) -> None:
        node = self.rng.choice(list(self.nodes.values()))
        if loss and self.rng.random() < 0.02:
            node.peers = {}  # simulate a restart
        self.in_flight += [
            (node.node_id, other, node.status)
            for other in self.nodes
            if other != node.node_id and self.rng.random() >= loss
        ]
        for _ in range(self.rng.randrange(2 * len(self.nodes)) if loss else len(self.in_flight)):
            if self.in_flight:
                index = self.rng.randrange(len(self.in_flight)) if loss else 0
                duplicate = self.rng.random() < loss / 4
                sender, receiver, status = self.in_flight[index] if duplicate else self.in_flight.pop(index)
                self.nodes[receiver].peers[sender] = status
        self.decide(node)

    def decide(self, node: Node) -> None:
        if node.is_member:
            return
        match decide(node.vote, node.peers, local_id=node.node_id, expected=self.expected):
            case BootstrapVote() as vote:
                node.vote = vote
            case Bootstrap():
                self.bootstrappers.append(node.node_id)
                node.is_member = True
            case Join():
                node.is_member = True


@pytest.mark.parametrize("part", range(4))
def test_exactly_one_node_bootstraps(part: int) -> None:
    for seed in range(part * 100, part * 100 + 100):
        cluster = Cluster(seed)
        for _ in range(200):
            cluster.step(loss=0.5)
        cluster.in_flight.clear()
        for _ in range(200):
            cluster.step(loss=0)
        assert len(cluster.bootstrappers) == 1, f"seed {seed}: {cluster.bootstrappers} bootstrapped a group"
        assert all(node.is_member for node in cluster.nodes.values()), f"seed {seed}: some nodes did not join"


def test_minority_does_not_bootstrap() -> None:
    assert decide(BootstrapVote(), {}, local_id=1, expected=3) is None
    assert decide(BootstrapVote(voted_for=1), {2: PeerStatus(2, False)}, local_id=1, expected=3) is None


def test_no_bootstrap_once_group_is_known() -> None:
    peers = decide(BootstrapVote(voted_for=1), {2: PeerStatus(2, True)}, local_id=1, expected=3)
    assert peers == BootstrapVote(voted_for=1, group_exists=True)
    assert decide(peers, {2: PeerStatus(2, True)}, local_id=1, expected=3) == Join(nodes=(2,))
    assert decide(peers, {2: PeerStatus(1, False), 3: PeerStatus(1, False)}, local_id=1, expected=3) is None
