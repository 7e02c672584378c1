"""Decides which nodes a removal means, and whether the cluster can do without them.

See `docs/design/raft.md#placement`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from natsfleet.jetstream_node.meta.announcement import derive_node_id
from natsfleet.jetstream_node.meta.placement import has_quorum
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.shared.system.removal import Removal

STREAM_NAMES_MAX: Final = 100
"""The number of streams that a refusal names."""


class RemovalError(Exception):
    """The removal is refused. The message is for the operator."""


def select_leaving(
    removal: Removal, *, members: Mapping[str, int], neighbours: Collection[str], removed: Collection[int]
) -> set[int]:
    """Return the IDs of the nodes to remove, including those that an interrupted removal has taken out already.

    `members` are the nodes of the meta group by name, and `neighbours` those in the cluster of the node that was asked.
    """
    listed = ", ".join(sorted(members))
    if removal.keep:
        surplus = {members[name] for name in neighbours if name not in removal.keep}
        # A misspelt name would remove the node that was meant. Without a surplus, it is a node that is yet to start.
        if surplus and (unknown := sorted(set(removal.keep) - members.keys())):
            raise RemovalError(f"cannot keep {', '.join(unknown)}: the JetStream nodes are {listed}")
        return surplus | set(removed)
    if unknown := [name for name in removal.nodes if name not in members and derive_node_id(name) not in removed]:
        raise RemovalError(f"there is no node {', '.join(unknown)}: the JetStream nodes are {listed}")
    return {members.get(name) or derive_node_id(name) for name in removal.nodes}


def check_meta_quorum(staying: Mapping[int, str], is_online: Callable[[int], bool]) -> None:
    """Raise RemovalError unless the nodes that stay, given with their names, can elect a meta leader."""
    if not staying:
        raise RemovalError("no JetStream node would be left")
    if not has_quorum(list(staying), is_online):
        down = ", ".join(sorted(name for node_id, name in staying.items() if not is_online(node_id)))
        raise RemovalError(f"the remaining nodes would have no quorum; first start or remove {down}")


def may_lose_messages(assignment: StreamAssignment, holders: Collection[int]) -> bool:
    """Return whether the other nodes can have acknowledged a message without any of the `holders`."""
    return any(
        has_quorum(peers, lambda peer: peer not in holders) for peers in (assignment.settled_peers, assignment.peers)
    )


def needs_move(assignment: StreamAssignment, leaving: Collection[int]) -> bool:
    """Return whether a stream that the `leaving` nodes host has yet to get a full set of peers without them."""
    return assignment.lacks_peers or any(peer in leaving for peer in assignment.peers)


def name_streams(assignments: Sequence[StreamAssignment]) -> str:
    """Return the names of streams for a refusal."""
    names = sorted(f"'{each.account} > {each.config.name}'" for each in assignments)
    omitted = f" and {len(names) - STREAM_NAMES_MAX} more" if len(names) > STREAM_NAMES_MAX else ""
    return ", ".join(names[:STREAM_NAMES_MAX]) + omitted
