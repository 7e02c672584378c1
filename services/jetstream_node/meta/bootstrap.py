"""Keeps a domain at one meta group: one node creates it, and the others join it.

If all nodes expect the same cluster size, at most one creates a group, despite restarts and delayed, duplicated or lost
messages. A node votes for one candidate at a time. It switches only after that candidate has itself switched, and
always to a lower ID. A node that votes for itself and has seen a quorum of votes therefore still holds that quorum.

The caller must persist a vote before announcing it.

See `docs/design/raft.md#the-meta-group` and `docs/design/raft.md#lost-quorum`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.meta.announcement import Announcement

UNKNOWN: Final = 0
LEGACY: Final = 1
"""The ID of clusters that were bootstrapped without one (release 0.1.0)."""
_ID_BYTES: Final = 6


def new_meta_id(random_bytes: Callable[[int], bytes]) -> int:
    """Generate a random meta group ID."""
    return LEGACY + 1 + int.from_bytes(random_bytes(_ID_BYTES))


def are_compatible(one: int, other: int) -> bool:
    """Return whether nodes with these IDs may belong to the same meta group."""
    return one == other or UNKNOWN in (one, other)


def choose_meta_id(nodes: Iterable[Announcement]) -> int:
    """Return the meta group that should survive. Prefer one that has held streams, then the lowest ID."""
    members = [node for node in nodes if node.meta_id and (node.is_member or node.has_data)]
    return min(members, key=lambda node: (not node.has_data, node.meta_id)).meta_id if members else UNKNOWN


def must_yield(local: Announcement, online: list[Announcement]) -> bool:
    """Return whether this node must leave its unused meta group for another. `online` includes this node."""
    has_data = any(node.has_data for node in online if node.meta_id == local.meta_id)
    return not has_data and not are_compatible(local.meta_id, choose_meta_id(online))


def has_missed_removal(local: Announcement, online: Iterable[Announcement], removed: Mapping[int, int]) -> bool:
    """Return whether the meta group has removed this process without its knowledge. `removed` is the local meta state's.

    A node that follows the announcing leader is about to apply the entry.
    """
    return removed.get(local.node_id) != local.incarnation and any(
        node.removed.get(local.node_id) == local.incarnation
        and node.meta_id == local.meta_id
        and node.node_id != local.leader
        for node in online
    )


def describe_conflict(online: list[Announcement]) -> str:
    """Return an error message if several meta groups hold data, otherwise an empty string."""
    ids = {node.meta_id for node in online if node.meta_id and node.has_data}
    if len(ids) < 2:
        return ""
    groups = sorted(", ".join(sorted(node.name for node in online if node.meta_id == meta_id)) for meta_id in ids)
    return (
        f"JetStream is suspended: separate meta groups hold data in one domain ({' | '.join(groups)}). "
        "Stop the nodes of all groups but one, save their streams with `natsfleet store export`, "
        "and start them on an empty store_dir"
    )


class BootstrapVote(Struct, frozen=True, kw_only=True):
    """Persistent bootstrap state: the node voted for (0 for none), and whether a meta group is known to exist."""

    voted_for: int = 0
    group_exists: bool = False


class PeerStatus(Struct, frozen=True):
    """A peer's last announced vote, and whether it belongs to the meta group."""

    voted_for: int
    is_member: bool


class Join(Struct, frozen=True, kw_only=True):
    """Join the existing meta group through these nodes."""

    nodes: tuple[int, ...]


class Bootstrap(Struct, frozen=True, kw_only=True):
    """Create the meta group on this node."""


Decision: TypeAlias = BootstrapVote | Join | Bootstrap | None
"""A `BootstrapVote` must be persisted, then announced."""


def decide(vote: BootstrapVote, peers: Mapping[int, PeerStatus], *, local_id: int, expected: int) -> Decision:
    """Return the next action of a node that has no meta group. `expected` is the minimum cluster size."""
    members = tuple(sorted(node_id for node_id, status in peers.items() if status.is_member))
    if members:
        return Join(nodes=members) if vote.group_exists else replace(vote, group_exists=True)
    if vote.group_exists:
        return None  # the group exists, but its members are offline
    quorum = expected // 2 + 1
    if not vote.voted_for:
        has_quorum = len(peers) + 1 >= quorum
        return replace(vote, voted_for=min(local_id, *peers) if peers else local_id) if has_quorum else None
    if vote.voted_for != local_id:
        candidate = peers.get(vote.voted_for)
        has_switched = candidate is not None and candidate.voted_for not in (0, vote.voted_for)
        return replace(vote, voted_for=candidate.voted_for) if candidate is not None and has_switched else None
    lower = [node_id for node_id, status in peers.items() if node_id < local_id and status.voted_for == node_id]
    if lower:
        return replace(vote, voted_for=min(lower))
    votes = sum(status.voted_for == local_id for status in peers.values())
    return Bootstrap() if votes + 1 >= quorum else None
