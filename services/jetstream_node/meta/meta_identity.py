"""Ensures one meta group per domain (ADR-0028): decides what a node does when it sees a different meta group ID."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from services.jetstream_node.meta.announcement import Announcement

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
