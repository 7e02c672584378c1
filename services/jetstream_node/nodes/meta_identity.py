"""Keeps a domain to one meta group (ADR-0028). Each group has an id; this decides what a node does when it hears
another. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from services.jetstream_node.nodes.hello import Hello

UNKNOWN: Final = 0
LEGACY: Final = 1
"""The id of every cluster that release faf2cff bootstrapped."""
_ID_BYTES: Final = 6


def new_meta_id(draw: Callable[[int], bytes]) -> int:
    """A random id."""
    return LEGACY + 1 + int.from_bytes(draw(_ID_BYTES))


def are_compatible(one: int, other: int) -> bool:
    """Whether nodes with these ids may be in one group."""
    return one == other or UNKNOWN in (one, other)


def preferred(nodes: Iterable[Hello]) -> int:
    """The group that should remain: one that has held streams, else the lowest id."""
    members = [node for node in nodes if node.meta_id and (node.knows or node.has_data)]
    return min(members, key=lambda node: (not node.has_data, node.meta_id)).meta_id if members else UNKNOWN


def must_yield(own: Hello, present: list[Hello]) -> bool:
    """Whether this node leaves its group, which has never held a stream, for another. `present` includes this node."""
    has_data = any(node.has_data for node in present if node.meta_id == own.meta_id)
    return not has_data and not are_compatible(own.meta_id, preferred(present))


def conflict(present: list[Hello]) -> str:
    """What the operator is told when several groups hold data; otherwise empty."""
    ids = {node.meta_id for node in present if node.meta_id and node.has_data}
    if len(ids) < 2:
        return ""
    groups = sorted(", ".join(sorted(node.name for node in present if node.meta_id == each)) for each in ids)
    return (
        f"JetStream is suspended: separate meta groups hold data in one domain ({' | '.join(groups)}). "
        "Stop the nodes of all groups but one, save their streams with `natsfleet store export`, "
        "and start them on an empty store_dir"
    )
