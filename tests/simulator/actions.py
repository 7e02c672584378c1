"""Connects the steps of a script to the methods that perform them."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.faults.history.records import Stream
from tests.faults.history.streams import STREAMS
from tests.kit.jetstream_clusters import node_names
from tests.simulator.changes import Changes
from tests.simulator.faults import Faults
from tests.simulator.ledger import LEDGER, MIRROR
from tests.simulator.scripts import CHECK, Script, Step

ALL_STREAMS: dict[str, Stream] = {stream.name: stream for stream in (*STREAMS, LEDGER, MIRROR)}


class Action(NamedTuple):
    owner: type
    method: Callable[..., Any]
    parameters: list[inspect.Parameter]


ACTIONS = {
    name.replace("_", "-"): Action(owner, method, list(inspect.signature(method).parameters.values())[1:])
    for owner in (Faults, Changes)
    for name, method in vars(owner).items()
    if not name.startswith("_")
}


def format_usage(name: str) -> str:
    return " ".join([name, *(parameter.name.upper() for parameter in ACTIONS[name].parameters)])


def convert_arguments(step: Step, nodes: dict[str, Any]) -> list[Any]:
    """Return the arguments for the step's method. Raise ValueError if they do not fit."""
    if step.action not in ACTIONS:
        raise ValueError(f"'{step}' has an unknown action; the actions are {', '.join([*ACTIONS, CHECK])}")
    converters = {"Node": nodes.__getitem__, "Stream": ALL_STREAMS.__getitem__, "int": int, "float": _to_seconds}
    try:
        pairs = zip(ACTIONS[step.action].parameters, step.arguments, strict=True)
        return [converters[parameter.annotation](text) for parameter, text in pairs]
    except (KeyError, ValueError):
        names = f"the nodes are {', '.join(nodes)}, and the streams {', '.join(ALL_STREAMS)}"
        raise ValueError(f"'{step}' does not fit '{format_usage(step.action)}'; {names}") from None


def check_steps(script: Script) -> None:
    """Raise ValueError for the first step that cannot be performed."""
    for step in script.steps:
        if step.action != CHECK:
            convert_arguments(step, dict.fromkeys(node_names(script.nodes)))


def _to_seconds(text: str) -> float:
    if not 0 <= (seconds := float(text)) < float("inf"):
        raise ValueError(text)
    return seconds
