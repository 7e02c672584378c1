"""Draws the script of a seed. Each seed uses only a few streams and actions, so that rare combinations occur often."""

from __future__ import annotations

import inspect
import itertools
import random
from dataclasses import replace

from natsfleet.jetstream_node.rpc.peer_rpc import RETRY_S
from tests.faults.history.records import Stream
from tests.faults.history.streams import STREAMS
from tests.kit.jetstream_clusters import node_names
from tests.simulator.actions import ACTIONS, OWNERS_WITH_SITES, OWNERS_WITH_TIERS, list_names
from tests.simulator.buckets import KEYS
from tests.simulator.cluster import FOLLOWERS, LEADER_OF, META_NAME
from tests.simulator.devices import Devices
from tests.simulator.edge import site_names
from tests.simulator.events import SETTLING_S
from tests.simulator.faults import Faults
from tests.simulator.readers import Readers
from tests.simulator.scripts import CHECK, Script, Step
from tests.simulator.site_faults import SiteFaults
from tests.simulator.streams import BACKUP, COPIES, HUB_SETTINGS, LEDGER, SUITABLE, TIER_SETTINGS, Setting
from tests.simulator.tier_changes import TierChanges
from tests.simulator.tier_faults import TierFaults

YEAR_S = 365 * 86400
ROUND_TRIPS_S = 0.005
"""About as long as a change takes."""
GAPS_S = (0.003, 0.03, 0.3, 1, 3)
"""The distance between two steps lies between one round trip and one election."""
_SETTING_ODDS = {Setting.ONE_ROUTE: 0.8, Setting.FREQUENT_CHECKPOINTS: 0.4, Setting.ENCRYPTION: 0.3, Setting.MQTT: 0.3}
_OTHER_SETTING_ODDS = 0.12
_LOSSES_OF_A_NODE = ("wipe", "damage", "damage-running", "remove-node")
"""These come directly after a check, when every replicated stream has two other copies."""
_WEIGHTS = {
    "restore": 6,
    "scale": 6,
    "record": 5,
    "put": 5,
    "update": 4,
    "publish-mqtt": 4,
    "cancel-move": 3,
    "move": 2,
    "purge": 2,
    "use-api": 1.5,
    "publish-large": 0.7,
}
"""How often a round uses a change, compared with one that is not listed."""
_COSTLY = ("use-api", "publish-large", "admin-remove", "admin-remove-dead", "get-each")
"""A round has each of these only once, because it takes as long as all other steps."""
_SLOW_FAULTS = ("slow-link", "fill-copy")
"""These outlast the time by which the hub's figure for a backlog may be late."""
_TIER_SENSITIVE = ("read", "delete-message", "snapshot", "run-backup", "back-up", "restore", "recreate", "publish")
"""A round with tiers has a few of these, or of the actions that only such rounds have."""
_BACKLOG_ROUND_ODDS = 0.25
_TWO_ROUTERS_ODDS = 0.25
_OF_SECOND_ROUTER = {"kill-router": "kill-second-router", "pause-router": "pause-second-router"}


def draw_script(seed: int, *, has_sites: bool = False, has_tiers: bool = False, routers: int | None = None) -> Script:
    """Without `routers`, the seed draws their number. The rest of its script is the same for either number."""
    script = _draw_script_for_one_router(seed, has_sites=has_sites, has_tiers=has_tiers)
    rng = random.Random(f"routers {seed}")
    drawn = 2 if rng.random() < _TWO_ROUTERS_ODDS else 1
    if (routers or drawn) == 1:
        return script
    steps = list(script.steps)
    for at, step in enumerate(steps):
        if step.action in _OF_SECOND_ROUTER and rng.random() < 0.5:
            steps[at] = replace(step, action=_OF_SECOND_ROUTER[step.action])
    return replace(script, settings=(*script.settings, Setting.TWO_ROUTERS), steps=tuple(steps))


def _draw_script_for_one_router(seed: int, *, has_sites: bool, has_tiers: bool) -> Script:
    rng = random.Random(seed)
    choices = [each for each in Setting if each != Setting.TWO_ROUTERS and each not in TIER_SETTINGS]
    settings = tuple(each for each in choices if rng.random() < _SETTING_ODDS.get(each, _OTHER_SETTING_ODDS))
    nodes, streams = rng.choice((3, 3, 3, 4, 5)), _draw_streams(rng)
    if LEDGER not in streams:
        settings = tuple(each for each in settings if each != Setting.MQTT)
    if has_tiers:
        settings = (*(each for each in settings if each != Setting.MEMORY), *_draw_tier_settings(rng))
    script = Script(seed, nodes, streams, settings, ())
    if has_sites:
        settings = tuple(each for each in settings if each in HUB_SETTINGS)
        script = Script(seed, 3, (), settings, (), sites=rng.choice((1, 2, 2, 3)))
    steps = _Planner(rng, script).draw_round()
    while rng.random() < 0.15:
        steps += [Step(0, CHECK), *_Planner(rng, script).draw_round()]
    if has_sites and rng.random() < _BACKLOG_ROUND_ODDS:
        steps += [Step(0, CHECK), *_Planner(rng, script).draw_backlog_round()]
    return replace(script, steps=tuple(steps))


def _draw_tier_settings(rng: random.Random) -> list[Setting]:
    settings = [Setting.TIERS]
    if rng.random() < 0.3:
        settings.append(Setting.TIER_DELAYS)
    if rng.random() < 0.25:
        settings.append(rng.choice((Setting.KEEP_LOCAL_AGE, Setting.KEEP_LOCAL_AGE, Setting.KEEP_LOCAL_SIZE)))
    return settings


def _draw_streams(rng: random.Random) -> tuple[Stream, ...]:
    purged, ledger = rng.sample(STREAMS, rng.choice((1, 1, 2))), [LEDGER, *rng.sample(COPIES, rng.choice((0, 0, 1)))]
    choices = (purged, ledger, [BACKUP], [*purged, *ledger, BACKUP])
    return tuple(rng.choices(choices, weights=(8, 9, 2, 1))[0])


class _Planner:
    """Draws the steps between two checks. Each step is near an earlier one, or within a fault or near its end."""

    def __init__(self, rng: random.Random, script: Script) -> None:
        self._rng, self._script = rng, script
        self._timed: list[tuple[float, Step]] = []
        self._anchors = [rng.uniform(0.2, 1.5)]

    def draw_round(self) -> list[Step]:
        rng, script = self._rng, self._script
        published = [stream for stream in script.streams if stream in SUITABLE["Published"]]
        # The meta group needs five nodes to outlast two, and the only copy of a stream must not be wiped.
        if script.nodes == 5 and published and not any(each.host for each in published) and rng.random() < 0.15:
            return self._draw_loss_of_two_replicas(rng.choice(published))
        if rng.random() < 0.2:
            spare = [name for name in node_names(script.nodes) if all(each.host != name for each in script.streams)]
            action = rng.choice(_LOSSES_OF_A_NODE)
            numbers = (self._draw_number(each.name) for each in ACTIONS[action].parameters[1:])
            self._timed.append((0, Step(0, action, (rng.choice(spare), *numbers))))
        elif LEDGER in script.streams and rng.random() < 0.5:
            self._timed.append((0, Step(0, "scale", (LEDGER.name, "n1", "1"))))
        possible = [name for name in ACTIONS if self._is_possible(name)]
        faults = rng.sample([name for name in possible if ACTIONS[name].owner is Faults], rng.randint(1, 4))
        others = [name for name in possible if ACTIONS[name].owner not in (Faults, SiteFaults, TierFaults)]
        changes = rng.choices(others, [_WEIGHTS.get(name, 1) for name in others], k=rng.randint(2, 5))
        actions = [*rng.choices(faults, k=rng.randint(1, 5)), *rng.choices(changes, k=rng.randint(1, 16))]
        if script.sites:
            actions += rng.sample([name for name in possible if ACTIONS[name].owner is SiteFaults], rng.randint(1, 2))
        if Setting.TIERS in script.settings:
            actions += self._draw_tier_actions(possible)
        rng.shuffle(actions)
        for action in actions:
            self._add_near_anchor(action, changes)
        self._timed.sort(key=lambda each: each[0])
        if rng.random() < 0.6:
            self._alternate_replicas()
        starts = [0, *(start for start, _ in self._timed)]
        return [replace(step, delay_s=round(start - starts[at], 3)) for at, (start, step) in enumerate(self._timed)]

    def _draw_tier_actions(self, possible: list[str]) -> list[str]:
        rng = self._rng
        faults = [name for name in possible if ACTIONS[name].owner is TierFaults]
        actions = rng.sample(faults, rng.choice((0, 1, 1, 2, 2, 3)))
        changes = [
            name for name in possible if ACTIONS[name].owner in (TierChanges, Readers) or name in _TIER_SENSITIVE
        ]
        if changes:
            actions += rng.choices(changes, k=rng.randint(1, 4))
        return actions

    def _draw_loss_of_two_replicas(self, stream: Stream) -> list[Step]:
        """One replica falls behind, the second loses its disk, and the operator tries to remove the third as dead."""
        rng, leader = self._rng, LEADER_OF + stream.name
        behind, wiped = (leader + place for place in rng.sample(FOLLOWERS, 2))
        away_s = rng.choice((0.3, 1, 3))
        return [
            Step(0.1, rng.choice(("kill", "kill-jetstream")), (behind, str(away_s))),
            Step(round(away_s * rng.uniform(0.5, 1.1), 3), "wipe", (wiped, self._draw_number("seconds"))),
            Step(rng.choice(GAPS_S), "admin-remove-dead", (leader, self._draw_number("seconds"))),
        ]

    def draw_backlog_round(self) -> list[Step]:
        """A backlog grows without any other fault, because the hub's figure is not judged for a while after one."""
        rng = self._rng
        site = rng.choice(site_names(self._script.sites))
        seconds = str(round(SETTLING_S + rng.uniform(5, 10), 2))
        if rng.random() < 0.5:
            fault = Step(0.5, "slow-link", (site, self._draw_number("bytes_per_s"), seconds))
        else:
            fault = Step(0.5, "fill-copy", (site, rng.choice(node_names(self._script.nodes)), seconds))
        # The first burst widens the window of the site's deliveries.
        steps = [Step(0.1, "record", (site, self._draw_number("events"))), fault]
        steps.append(Step(rng.choice(GAPS_S), "record", (site, self._draw_number("events"))))
        if rng.random() < 0.7:
            steps.append(Step(0, "idle", (site, seconds)))
        return steps

    def _alternate_replicas(self) -> None:
        """Scale down and up in turn, so that each scaling undoes the one before it."""
        counts = itertools.cycle(("1", "3"))
        for at, (start, step) in enumerate(self._timed):
            if step.action == "scale":
                self._timed[at] = start, replace(step, arguments=(*step.arguments[:-1], next(counts)))

    def _is_possible(self, action: str) -> bool:
        if action == "purge-account":
            return not self._script.sites and all(stream in STREAMS for stream in self._script.streams)
        if action in _OF_SECOND_ROUTER.values():  # `draw_script` puts these in the place of others.
            return False
        if action == "idle":  # The faults of an ordinary round need unsent events.
            return False
        if ACTIONS[action].owner in (*OWNERS_WITH_TIERS, Readers) and Setting.TIERS not in self._script.settings:
            return False
        if ACTIONS[action].owner in OWNERS_WITH_SITES:
            return self._script.sites > 0
        if ACTIONS[action].owner is Devices:
            return Setting.MQTT in self._script.settings
        has_streams = all(list_names(each, self._script) != [] for each in ACTIONS[action].parameters)
        return has_streams and action not in _LOSSES_OF_A_NODE

    def _add(self, action: str, start: float, **given: str) -> dict[str, str]:
        parameters = ACTIONS[action].parameters
        arguments = {each.name: given.get(each.name) or self._draw_argument(each) for each in parameters}
        if action not in _COSTLY or all(step.action != action for _, step in self._timed):
            self._timed.append((round(max(0.1, start), 3), Step(0, action, tuple(arguments.values()))))
        return arguments

    def _add_near_anchor(self, action: str, changes: list[str]) -> None:
        rng = self._rng
        start = max(0.1, rng.choice(self._anchors) + rng.uniform(-1, 1) * rng.choice(GAPS_S))
        self._anchors.append(start)
        if all(each.name != "seconds" for each in ACTIONS[action].parameters):
            self._add(action, start)
            return
        seconds = str(round(rng.uniform(12, 20), 2)) if action in _SLOW_FAULTS else self._draw_number("seconds")
        end = start + float(seconds)
        self._anchors += [start, start, rng.uniform(start, end), end, end]
        victim = self._add_interrupted_change(rng.choice(changes), start, end) if rng.random() < 0.5 else ""
        self._add(action, start, node=victim, seconds=seconds)

    def _add_interrupted_change(self, change: str, start: float, end: float) -> str:
        """A client sends a change as a fault begins, and again shortly before it ends. Return the leader that gets it."""
        rng = self._rng
        stream = self._add(change, start + rng.uniform(-1, 0.5) * ROUND_TRIPS_S).get("stream", "")
        # In half of the cases, a node that waits for an answer gives up just after the fault has ended.
        lead_s = RETRY_S * rng.uniform(rng.choice((0, 0.8)), 1)
        self._add(change, max(start + ROUND_TRIPS_S, end - lead_s), stream=stream)
        return "" if self._script.sites else LEADER_OF + (stream or META_NAME)

    def _draw_argument(self, parameter: inspect.Parameter) -> str:
        """A fault that interrupts no change hits a leader in half of the cases."""
        if (names := list_names(parameter, self._script)) is None:
            return self._draw_number(parameter.name)
        if parameter.annotation not in ("Node", "Server"):
            return self._rng.choice(names)
        if parameter.annotation == "Server" and self._script.sites and self._rng.random() < 0.5:
            return self._rng.choice(site_names(self._script.sites))
        nodes = [name for name in names if not name.startswith(LEADER_OF)]
        leaders = [name for name in names if name.startswith(LEADER_OF) and not name.endswith(FOLLOWERS)]
        return self._rng.choice(nodes if parameter.name == "via" or self._rng.random() < 0.5 else leaders)

    def _draw_number(self, name: str) -> str:
        rng = self._rng
        choices = {
            "seconds": [round(rng.uniform(*span), 2) for span in ((0, 0.3), (0.3, 3), (0.3, 3), (3, 12))],
            "latency_s": (0.002, 0.02, 0.2),
            "delay_s": (0.03, 0.5, 3, 6),
            "percent": (30, 70, 100, 100),
            "file_changes": range(12),
            "free_bytes": (0, 64 << 10, 4 << 20),
            "offset_s": (-YEAR_S, -10, 10, YEAR_S),
            "count": (5, 40),
            "qos": (1, 2),
            "events": (5, 40, 200),
            "key": range(KEYS),
            "days": (1, 8, 30),
            "bytes_per_s": (1000, 4000, 32_000),
            "seq": range(1, 20),
            "replicas": (1, 1, 2, 3, 3, self._script.nodes),
            "variant": range(10**6),
        }
        return str(rng.choice(choices[name]))
