"""Looks inside the nodes of a cluster that has recovered. Each function describes what is still left, if anything."""

from __future__ import annotations

import json
from collections import Counter

from natsfleet.shared.process.role_plan import JETSTREAM_ROLE
from tests.simulator.cluster import Cluster
from tests.simulator.machines import MACHINES

RAFT_CONNECTION_TASK = "Raft connection"


def count_tasks(cluster: Cluster) -> Counter[str]:
    """A Raft connection may come at any time, so only those beyond the two that a pair of nodes can dial are counted."""
    roles = (node.roles[JETSTREAM_ROLE] for node in cluster.servers.values())
    tasks, nodes = Counter(task.name for role in roles for task in role.process.tasks), len(cluster.servers)
    return tasks - Counter({RAFT_CONNECTION_TASK: 2 * nodes * (nodes - 1)})


def find_held_messages(cluster: Cluster) -> str:
    """This also checks the invariants of each routing core."""
    for node in cluster.servers.values():
        for name in node.specs:
            if problem := MACHINES.check_routing(node.roles[name].engine):
                return f"in the {name} of {node.name}, {problem}"
    return ""


def find_meta_difference(cluster: Cluster) -> str:
    states = {name: json.loads(node.jetstream.meta.machine.snapshot()) for name, node in cluster.servers.items()}
    (first_name, first), *others = states.items()
    return next((f"{first_name}: {first}\n{name}: {state}" for name, state in others if state != first), "")


def find_stray_replicas(cluster: Cluster) -> str:
    for node in cluster.servers.values():
        local_id, assignments = node.jetstream.leaders.local_id, node.jetstream.meta.machine.by_group
        hosted = {str(group) for group, assignment in assignments.items() if local_id in assignment.hosts}
        if stray := {path.name for path in node.directory.glob("jetstream/streams/*")} - hosted:
            return f"{node.name} has the directories {sorted(stray)}"
    return ""
