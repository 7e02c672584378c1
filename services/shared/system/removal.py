"""The request and the response of `natsfleet admin remove`, on `$SYS.REQ.SERVER.<id>.MAINTENANCE`."""

from __future__ import annotations

from msgspec import Struct


class Removal(Struct, frozen=True, kw_only=True):
    """The nodes to remove, by name: `nodes`, or else every node of the cluster that is not in `keep`."""

    nodes: tuple[str, ...] = ()
    keep: tuple[str, ...] = ()
    force: bool = False
    """Remove nodes that are down even if they may have the only copy of some messages."""


class RemovalStatus(Struct, frozen=True, kw_only=True):
    """How far a removal has come. The tool repeats its request until `is_done`."""

    is_done: bool = False
    text: str = ""
    is_blocked: bool = False
    """The removal waits for something that may never come, such as a node that is down."""
    refusal: str = ""
    """Why the removal cannot go on."""
    leader_id: str = ""
    """The server ID of the meta leader, if the request must go there."""
    nodes: tuple[str, ...] = ()
    """The names of the nodes that this step has taken out of the meta group."""
