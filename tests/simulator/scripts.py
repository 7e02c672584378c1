"""A script is all that a run depends on. It stays valid when steps are removed from it.

seed 7 nodes 3             # the seed draws the timing and the order of tasks
0.500 kill n2 3            # half a second after the start of the previous step, kill n2 for 3 s
0.020 purge ORDERS n1      # a step does not wait for the end of the previous one
0.000 check                # this one does. Every script also begins and ends with it
"""

from __future__ import annotations

import re
from dataclasses import dataclass

CHECK = "check"


@dataclass(frozen=True)
class Step:
    """`action` names a method of `Faults` or `Changes`, with hyphens."""

    delay_s: float
    action: str
    arguments: tuple[str, ...] = ()

    def __str__(self) -> str:
        return " ".join((f"{self.delay_s:.3f}", self.action, *self.arguments))


@dataclass(frozen=True)
class Script:
    seed: int
    nodes: int
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return "".join(f"{line}\n" for line in (f"seed {self.seed} nodes {self.nodes}", *self.steps))


def parse_script(text: str) -> Script:
    """Raise ValueError for a malformed line."""
    heading, *lines = [line for each in text.splitlines() if (line := each.partition("#")[0].strip())] or [""]
    if not (numbers := re.fullmatch(r"seed +(\d+) +nodes +([345])", heading)):
        raise ValueError(f"a script begins with 'seed NUMBER nodes 3', or 4 or 5, and not with '{heading}'")
    return Script(int(numbers[1]), int(numbers[2]), tuple(map(_parse_step, lines)))


def _parse_step(line: str) -> Step:
    if not re.match(r"\d+(\.\d+)?\s+\S", line):
        raise ValueError(f"a step begins with a delay in seconds and an action, unlike '{line}'")
    delay, action, *arguments = line.split()
    return Step(float(delay), action, tuple(arguments))
