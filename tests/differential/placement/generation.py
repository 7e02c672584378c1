"""Draws the steps of a run and the events of its cluster. A step names a node by its role, since placement varies."""

from __future__ import annotations

import random
from typing import NamedTuple

ROUNDS = 14
KINDS = ("update",) * 3 + ("scale",) * 3 + ("move", "move", "cancel", "remove", "evacuate", "step down")
ROLES = ("leader", "follower", "follower", "outsider", "down", "down")
EVENTS = ("",) * 6 + ("stop", "kill", "kill", "evacuate", "meta step down")


class Step(NamedTuple):
    """An operation on one stream. `number` selects the subject and the limits that an update sets."""

    kind: str
    number: int
    role: str
    replicas: int
    then: Step | None = None
    """Is sent as soon as this step has its response, while its change is under way."""


class Event(NamedTuple):
    """Something that happens to the cluster during a round. `stop` and `kill` start the node that is down, if one is."""

    kind: str
    node: str


def draw_steps(seed: int, nodes: int) -> list[Step]:
    """Return the creation of the stream, and then one step for each round."""
    rng = random.Random(f"steps {seed} {nodes}")

    def draw(number: int, then: Step | None = None) -> Step:
        return Step(rng.choice(KINDS), number, rng.choice(ROLES), rng.choice((1, 2, 3, 3, nodes)), then)

    steps = [draw(2 * at + 1, draw(2 * at + 2) if rng.random() < 0.4 else None) for at in range(ROUNDS)]
    return [draw(0)._replace(kind="create"), *steps]


def draw_events(seed: int, nodes: int) -> list[Event]:
    """Return one event for each round. The clients use n1, which therefore never stops."""
    rng = random.Random(f"events {seed} {nodes}")
    return [Event(rng.choice(EVENTS), f"n{rng.randint(2, nodes)}") for _ in range(ROUNDS)]
