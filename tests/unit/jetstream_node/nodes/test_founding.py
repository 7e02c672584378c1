"""Nodes that never met become one group, whatever happens to their words."""

from __future__ import annotations

import random

import pytest

from services.jetstream_node.nodes.founding import Found, Join, Promise, Word, decide


class Node:
    """A node that keeps its promise over restarts and forgets what it has heard."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.promise = Promise()
        self.knows = False
        self.heard: dict[int, Word] = {}

    @property
    def word(self) -> Word:
        return Word(self.promise.follows, self.knows)


class Cluster:
    """Nodes whose words get lost, come late, come twice and overtake each other."""

    def __init__(self, seed: int) -> None:
        self.dice = random.Random(seed)
        self.expected = self.dice.choice((2, 3, 4, 5))
        self.nodes = {number: Node(number) for number in self.dice.sample(range(1, 100), self.expected)}
        self.under_way: list[tuple[int, int, Word]] = []
        self.founders: list[int] = []

    def step(self, *, loss: float) -> None:
        node = self.dice.choice(list(self.nodes.values()))
        if loss and self.dice.random() < 0.02:
            node.heard = {}  # it starts again
        self.under_way += [
            (node.number, other, node.word)
            for other in self.nodes
            if other != node.number and self.dice.random() >= loss
        ]
        for _ in range(self.dice.randrange(2 * len(self.nodes)) if loss else len(self.under_way)):
            if self.under_way:
                at = self.dice.randrange(len(self.under_way)) if loss else 0
                again = self.dice.random() < loss / 4
                speaker, listener, word = self.under_way[at] if again else self.under_way.pop(at)
                self.nodes[listener].heard[speaker] = word
        self.decide(node)

    def decide(self, node: Node) -> None:
        if node.knows:
            return
        match decide(node.promise, node.heard, me=node.number, expected=self.expected):
            case Promise() as promise:
                node.promise = promise
            case Found():
                self.founders.append(node.number)
                node.knows = True
            case Join():
                node.knows = True


@pytest.mark.parametrize("part", range(4))
def test_exactly_one_node_makes_the_group(part: int) -> None:
    for seed in range(part * 100, part * 100 + 100):
        cluster = Cluster(seed)
        for _ in range(200):
            cluster.step(loss=0.5)
        cluster.under_way.clear()
        for _ in range(200):
            cluster.step(loss=0)
        assert len(cluster.founders) == 1, f"seed {seed}: {cluster.founders} made groups"
        assert all(node.knows for node in cluster.nodes.values()), f"seed {seed}: some were left behind"


def test_a_minority_makes_nothing() -> None:
    assert decide(Promise(), {}, me=1, expected=3) is None
    assert decide(Promise(follows=1), {2: Word(2, False)}, me=1, expected=3) is None


def test_who_has_heard_of_a_group_never_makes_another_one() -> None:
    heard = decide(Promise(follows=1), {2: Word(2, True)}, me=1, expected=3)
    assert heard == Promise(follows=1, heard=True)
    assert decide(heard, {2: Word(2, True)}, me=1, expected=3) == Join(nodes=(2,))
    assert decide(heard, {2: Word(1, False), 3: Word(1, False)}, me=1, expected=3) is None
