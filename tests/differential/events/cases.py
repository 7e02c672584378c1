"""The tables of topologies and events, and their product."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

AFFECTED = "n1"
"""This node leads the stream and all consumers when the event happens."""
SURVIVOR = "n2"
SUCCESSOR = "n3"
"""This node leads the meta group, and is the target of a step-down."""
LEAF = "leaf"


@dataclass(frozen=True, slots=True)
class Topology:
    """The stream has a replica on each of `nodes`. The clients, or their leafnode, connect to `entry`."""

    name: str
    nodes: tuple[str, ...]
    entry: str
    has_leafnode: bool = False

    @property
    def is_cluster(self) -> bool:
        return len(self.nodes) > 1

    @property
    def client_node(self) -> str:
        return LEAF if self.has_leafnode else self.entry


_THREE = (AFFECTED, SURVIVOR, SUCCESSOR)
TOPOLOGIES = {
    each.name: each
    for each in (
        Topology("one", (AFFECTED,), AFFECTED),
        Topology("three_survivor", _THREE, SURVIVOR),
        Topology("three_affected", _THREE, AFFECTED),
        Topology("leaf_of_one", (AFFECTED,), AFFECTED, has_leafnode=True),
        Topology("leaf_of_three", _THREE, SURVIVOR, has_leafnode=True),
    )
}


class Event(Enum):
    """What happens while the clients wait."""

    SIGINT = "sigint"
    SIGTERM = "sigterm"
    LAME_DUCK = "lame_duck"
    KILL = "kill"
    KILL_ROLE = "kill_role"
    STEP_DOWN = "step_down"
    DELETE_CONSUMER = "delete_consumer"
    DELETE_STREAM = "delete_stream"
    LOSE_ROUTES = "lose_routes"
    LOSE_LEAFNODE = "lose_leafnode"


@dataclass(frozen=True, slots=True)
class Case:
    """One event in one topology."""

    topology: Topology
    event: Event

    def __str__(self) -> str:
        return f"{self.topology.name}/{self.event.value}"

    @property
    def is_possible(self) -> bool:
        if self.event in (Event.STEP_DOWN, Event.LOSE_ROUTES):
            return self.topology.is_cluster
        return self.event is not Event.LOSE_LEAFNODE or self.topology.has_leafnode

    @property
    def stops_client_node(self) -> bool:
        is_stop = self.event in (Event.SIGINT, Event.SIGTERM, Event.LAME_DUCK, Event.KILL)
        return is_stop and self.topology.client_node == AFFECTED

    @property
    def reference(self) -> Case | None:
        """The case that nats-server runs. It has no roles, and its kill compares only where other nodes take over."""
        if self.event is not Event.KILL_ROLE:
            return self
        return None if self.topology.entry == AFFECTED else Case(self.topology, Event.KILL)


CASES = [case for topology in TOPOLOGIES.values() for event in Event if (case := Case(topology, event)).is_possible]
