"""Draws the rounds of a run from its seed. A round has one fault, and the changes that clients attempt during it."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum

from tests.faults.history.records import FaultKind, Stream
from tests.faults.history.streams import NODES, STREAMS


class ChangeKind(Enum):
    PURGE = "purge"
    PURGE_SUBJECT = "purge one subject"
    DELETE_MESSAGE = "delete a message"
    LOWER_LIMIT = "lower a limit and raise it again"
    RECREATE = "delete the stream and create it again"


@dataclass(frozen=True)
class Change:
    """`client` counts nodes from the faulty one, which is 0. A pipelined change has publishes before and after it."""

    stream: Stream
    kind: ChangeKind
    client: int
    delay_s: float
    is_pipelined: bool


@dataclass(frozen=True)
class Round:
    """The fault hits the node that leads `target`. A long fault lasts until the time of all its changes has run out."""

    kind: FaultKind
    target: Stream
    duration_s: float
    is_long: bool
    changes: list[Change]


_LONG_SHARE = {FaultKind.PAUSE: 0.7, FaultKind.PAUSE_ROUTER: 0.5, FaultKind.PAUSE_JETSTREAM: 0.7, FaultKind.CUT: 0.3}
_CLOCK_STEPS = (FaultKind.CLOCK_FORWARD, FaultKind.CLOCK_BACK)


def steps_clocks(kinds: Sequence[FaultKind]) -> bool:
    return any(kind in _CLOCK_STEPS for kind in kinds)


def draw_rounds(seed: int, kinds: Sequence[FaultKind]) -> Iterator[Round]:
    """Yield rounds forever. Each kind of fault occurs once before any occurs again."""
    rng = random.Random(seed)
    while True:
        for kind in rng.sample(kinds, len(kinds)):
            # A change explains the loss of all earlier messages, so it would hide what a wrong clock does.
            share = 0.25 if kind in _CLOCK_STEPS else 0.8
            changes = [_draw_change(rng, stream, kind) for stream in STREAMS if rng.random() < share]
            is_long = rng.random() < _LONG_SHARE.get(kind, 0)
            yield Round(kind, rng.choice(STREAMS), rng.uniform(0.5, 3), is_long, changes)


def _draw_change(rng: random.Random, stream: Stream, fault: FaultKind) -> Change:
    [kind] = rng.choices(list(ChangeKind), weights=(4, 1, 1, 2, 2))
    if fault is FaultKind.ELECTION:
        # The last node is the one that keeps running.
        return Change(stream, kind, len(NODES) - 1, rng.uniform(0.1, 0.4), is_pipelined=True)
    [client] = rng.choices(range(len(NODES)), weights=(1, 3, 3))
    return Change(stream, kind, client, rng.uniform(0, rng.choice((0.1, 0.5, 2))), is_pipelined=rng.random() < 0.3)
