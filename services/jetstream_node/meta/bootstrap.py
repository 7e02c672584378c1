"""Meta group bootstrap: exactly one node creates the group and the others join it (ADR-0022).

If all nodes expect the same cluster size, at most one creates a group, despite restarts and delayed, duplicated or lost
messages. A node votes for one candidate at a time. It switches only after that candidate has itself switched, and
always to a lower ID. A node that votes for itself and has seen a quorum of votes therefore still holds that quorum.

The caller must persist a vote before announcing it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace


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
