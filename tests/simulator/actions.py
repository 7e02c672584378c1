"""Connects the steps of a script to the methods that perform them."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.kit.jetstream_clusters import node_names
from tests.simulator.backups import Backups
from tests.simulator.buckets import Buckets
from tests.simulator.changes import Changes
from tests.simulator.cluster import FOLLOWERS, LEADER_OF, META_NAME
from tests.simulator.devices import Devices
from tests.simulator.edge import site_names
from tests.simulator.events import Events
from tests.simulator.faults import Faults
from tests.simulator.ledger import Ledger
from tests.simulator.marks import is_action
from tests.simulator.placement import Placement
from tests.simulator.readers import Readers
from tests.simulator.scripts import CHECK, Script, Step
from tests.simulator.site_faults import SiteFaults
from tests.simulator.streams import SUITABLE, Setting
from tests.simulator.tenant import Tenant
from tests.simulator.tier_changes import TierChanges
from tests.simulator.tier_faults import TierFaults

DURATION_MAX_S = 3600
OWNERS_WITH_SITES = (SiteFaults, Events, Buckets)
OWNERS_WITH_TIERS = (TierFaults, TierChanges)


class Action(NamedTuple):
    owner: type
    method: Callable[..., Any]
    parameters: list[inspect.Parameter]


ACTIONS = {
    name.replace("_", "-"): Action(owner, method, list(inspect.signature(method).parameters.values())[1:])
    for owner in (
        Faults,
        Changes,
        Placement,
        Ledger,
        Devices,
        Backups,
        Tenant,
        Readers,
        *OWNERS_WITH_SITES,
        *OWNERS_WITH_TIERS,
    )
    for name, method in vars(owner).items()
    if is_action(method)
}


def format_usage(name: str) -> str:
    return " ".join([name, *(parameter.name.upper() for parameter in ACTIONS[name].parameters)])


def list_names(parameter: inspect.Parameter, script: Script) -> list[str] | None:
    """Return the nodes or streams of a script that suit a parameter, or None if it takes a number."""
    if parameter.annotation == "Site":
        return site_names(script.sites)
    if parameter.annotation in ("Node", "Server"):
        sites = site_names(script.sites) if parameter.annotation == "Server" else []
        groups = [META_NAME, *(stream.name for stream in script.streams)]
        followers = [LEADER_OF + stream.name + place for stream in script.streams for place in FOLLOWERS]
        return [*node_names(script.nodes), *sites, *(LEADER_OF + name for name in groups), *followers]
    if parameter.annotation in SUITABLE:
        return [stream.name for stream in script.streams if stream in SUITABLE[parameter.annotation]]
    return None


def convert_arguments(step: Step, script: Script, find: Callable[[str], object]) -> list[Any]:
    """Return the arguments for the step's method, and raise ValueError if they do not fit. `find` resolves a name."""
    if step.action not in ACTIONS:
        raise ValueError(f"'{step}' has an unknown action; the actions are {', '.join([*ACTIONS, CHECK])}")
    if ACTIONS[step.action].owner in OWNERS_WITH_SITES and not script.sites:
        raise ValueError(f"'{step}' needs a script with sites")
    if ACTIONS[step.action].owner in OWNERS_WITH_TIERS and Setting.TIERS not in script.settings:
        raise ValueError(f"'{step}' needs the setting {Setting.TIERS.value}")
    parameters, arguments = ACTIONS[step.action].parameters, []
    misfit = f"'{step}' does not fit '{format_usage(step.action)}'"
    if len(parameters) != len(step.arguments):
        raise ValueError(misfit)
    for parameter, text in zip(parameters, step.arguments, strict=True):
        if (names := list_names(parameter, script)) is None:
            try:
                arguments.append(_NUMBERS[parameter.annotation](text))
            except ValueError:
                raise ValueError(f"{misfit}: {parameter.name.upper()} cannot be '{text}'") from None
        elif text in names:
            arguments.append(find(text))
        else:
            choices = f"one of {', '.join(names)}" if names else _describe_missing(parameter)
            raise ValueError(f"{misfit}: {parameter.name.upper()} is {choices}")
    return arguments


def _describe_missing(parameter: inspect.Parameter) -> str:
    return f"{' or '.join(stream.name for stream in SUITABLE[parameter.annotation])}, which the line 'streams' lacks"


def check_steps(script: Script) -> None:
    """Raise ValueError for the first step that cannot be performed."""
    for step in script.steps:
        if step.action != CHECK:
            convert_arguments(step, script, str)


def _to_seconds(text: str) -> float:
    if not 0 <= (seconds := float(text)) <= DURATION_MAX_S:
        raise ValueError(text)
    return seconds


def _to_count(text: str) -> int:
    if not text.isdecimal() or int(text) >= 10**9:
        raise ValueError(text)
    return int(text)


def _to_offset(text: str) -> int:
    _to_count(text.removeprefix("-"))
    return int(text)


def _to_qos(text: str) -> int:
    if text not in ("1", "2"):
        raise ValueError(text)
    return int(text)


_NUMBERS = {"float": _to_seconds, "int": _to_count, "Offset": _to_offset, "Qos": _to_qos}
