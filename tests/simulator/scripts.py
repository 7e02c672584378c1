"""A script is all that a run depends on. It stays valid when steps are removed from it.

seed 7 nodes 3             # the seed draws the timing and the order of tasks
streams ORDERS LEDGER      # or `sites 2`, which makes the nodes the hub of s1 and s2
settings encryption        # this line is optional
0.500 kill n2 3            # half a second after the start of the previous step, kill n2 for 3 s
0.020 purge ORDERS n1      # a step does not wait for the end of the previous one
0.000 check                # this one does. Every script also begins and ends with it
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypeVar

from tests.faults.history.records import Stream
from tests.simulator.streams import ALL_STREAMS, COPIES, HUB_SETTINGS, LEDGER, TIER_SETTINGS, Setting

CHECK = "check"
Choice = TypeVar("Choice")


@dataclass(frozen=True)
class Step:
    """`action` is a key of `ACTIONS`, or `CHECK`."""

    delay_s: float
    action: str
    arguments: tuple[str, ...] = ()

    def __str__(self) -> str:
        return " ".join((f"{self.delay_s:.3f}", self.action, *self.arguments))


@dataclass(frozen=True)
class Script:
    seed: int
    nodes: int
    streams: tuple[Stream, ...]
    settings: tuple[Setting, ...]
    steps: tuple[Step, ...]
    sites: int = 0
    """A script has either streams or sites, whose hub the nodes are."""

    def __str__(self) -> str:
        streams = " ".join(["streams", *(each.name for each in self.streams)])
        lines = [f"seed {self.seed} nodes {self.nodes}", f"sites {self.sites}" if self.sites else streams]
        if self.settings:
            lines.append(" ".join(["settings", *(each.value for each in self.settings)]))
        return "".join(f"{line}\n" for line in (*lines, *self.steps))


def parse_script(text: str) -> Script:
    """Raise ValueError for a malformed line."""
    heading, *lines = [line for each in text.splitlines() if (line := each.partition("#")[0].strip())] or [""]
    if not (numbers := re.fullmatch(r"seed\s+(\d{1,18})\s+nodes\s+([345])", heading)):
        raise ValueError(f"a script begins with 'seed NUMBER nodes 3', or 4 or 5, and not with '{heading}'")
    sites, streams = 0, ()
    if lines and re.fullmatch(r"sites\s+[1-5]", lines[0]):
        sites = int(lines.pop(0)[-1])
    elif not (streams := _take_list(lines, "streams", ALL_STREAMS)):
        names = ", ".join(ALL_STREAMS)
        raise ValueError(f"the second line of a script is 'streams' and some of {names}, or 'sites' and 1 to 5")
    if LEDGER not in streams and any(stream in COPIES for stream in streams):
        raise ValueError(f"{' and '.join(each.name for each in COPIES)} need the stream {LEDGER.name}")
    settings = _take_list(lines, "settings", {each.value: each for each in Setting})
    if Setting.MQTT in settings and LEDGER not in streams:
        raise ValueError(f"the setting {Setting.MQTT.value} needs the stream {LEDGER.name}")
    if Setting.TIERS not in settings and (dependent := [each.value for each in settings if each in TIER_SETTINGS]):
        raise ValueError(f"the setting {dependent[0]} needs the setting {Setting.TIERS.value}")
    if Setting.TIERS in settings and Setting.MEMORY in settings:
        raise ValueError("a memory stream cannot have a tier")
    if sites and (unsuitable := [each.value for each in settings if each not in HUB_SETTINGS]):
        raise ValueError(f"a script with sites cannot have the setting {unsuitable[0]}")
    return Script(int(numbers[1]), int(numbers[2]), streams, settings, tuple(map(_parse_step, lines)), sites)


def _take_list(lines: list[str], keyword: str, choices: Mapping[str, Choice]) -> tuple[Choice, ...]:
    names = lines.pop(0).split()[1:] if lines and lines[0].split()[0] == keyword else []
    if unknown := [name for name in names if name not in choices]:
        raise ValueError(f"'{unknown[0]}' is none of the {keyword} {', '.join(choices)}")
    return tuple(choices[name] for name in dict.fromkeys(names))


def _parse_step(line: str) -> Step:
    if not re.match(r"\d+(\.\d+)?\s+\S", line):
        raise ValueError(f"a step begins with a delay in seconds and an action, unlike '{line}'")
    delay, action, *arguments = line.split()
    return Step(float(delay), action, tuple(arguments))
