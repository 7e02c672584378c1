"""Draws the script of a seed. Each seed uses only some of the actions, so that rare combinations occur often."""

from __future__ import annotations

import random

from tests.faults.history.streams import STREAMS
from tests.kit.jetstream_clusters import node_names
from tests.simulator.actions import ACTIONS
from tests.simulator.faults import Faults
from tests.simulator.ledger import LEDGER, MIRROR
from tests.simulator.scripts import CHECK, Script, Step

ROUNDS = 2
BURSTS_MAX = 4
YEAR_S = 365 * 86400
WIPE = "wipe"
_PLACEMENT_ACTIONS = ("step-down", "evacuate", "remove-peer")
_UNREPLICATED_HOSTS = {stream.host for stream in STREAMS}


def draw_script(seed: int) -> Script:
    rng = random.Random(seed)
    nodes = node_names(rng.choice((3, 3, 4, 5)))
    faults = [name for name, action in ACTIONS.items() if action.owner is Faults and name != WIPE]
    changes = [name for name, action in ACTIONS.items() if action.owner is not Faults]
    faults, changes = (rng.sample(names, rng.randint(1, len(names) // 2)) for names in (faults, changes))
    steps: list[Step] = []
    for _ in range(ROUNDS):
        if rng.random() < 0.1:
            # Directly after a check, every replicated stream has two other copies.
            steps.append(_draw_step(rng, WIPE, [name for name in nodes if name not in _UNREPLICATED_HOSTS], 0.1))
        for _ in range(rng.randint(1, BURSTS_MAX)):
            steps += _draw_burst(rng, faults, changes, nodes)
        steps.append(Step(0, CHECK))
    return Script(seed, len(nodes), tuple(steps[:-1]))


def _draw_burst(rng: random.Random, faults: list[str], changes: list[str], nodes: list[str]) -> list[Step]:
    """Return faults and changes that follow each other closely, on a scale from one round trip to one election."""
    actions = [*rng.choices(faults, k=rng.choice((1, 1, 2, 3))), *rng.choices(changes, k=rng.randint(2, 8))]
    if rng.random() < 0.6:
        rng.shuffle(actions)
    gap_s = rng.choice((0.003, 0.03, 0.5))
    return [_draw_step(rng, action, nodes, gap_s if index else 3) for index, action in enumerate(actions)]


def _draw_step(rng: random.Random, action: str, nodes: list[str], delay_max_s: float) -> Step:
    arguments = tuple(str(_draw_argument(rng, action, each.name, nodes)) for each in ACTIONS[action].parameters)
    return Step(round(rng.uniform(0, delay_max_s), 3), action, arguments)


def _draw_argument(rng: random.Random, action: str, name: str, nodes: list[str]) -> object:
    match name:
        case "node" | "via" | "peer" | "avoided" | "sender" | "receiver":
            return rng.choice(nodes)
        case "stream" if action in _PLACEMENT_ACTIONS:
            return rng.choice([LEDGER, LEDGER, MIRROR, *(each for each in STREAMS if not each.host)]).name
        case "stream":
            return rng.choice([*STREAMS, LEDGER] if action == "publish" else STREAMS).name
        case "seconds":
            return round(rng.uniform(*rng.choice(((0, 0.3), (0.3, 3), (3, 12)))), 2)
        case "latency_s":
            return rng.choice((0.002, 0.02, 0.2))
        case "file_changes":
            return rng.randrange(12)
        case "free_bytes":
            return rng.choice((0, 64 << 10, 4 << 20))
        case "offset_s":
            return rng.choice((-YEAR_S, -10, 10, YEAR_S))
        case "count":
            return rng.choice((5, 50))
        case "seq":
            return rng.randint(1, 40)
        case "replicas":
            return rng.choice((1, 1, 2, 3, len(nodes)))
    raise ValueError(f"plans.py cannot draw the parameter '{name}' of the action '{action}'")
