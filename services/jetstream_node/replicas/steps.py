"""Chooses the next reconciliation step for a stream from its assignment and the local replica state.

The choice depends only on current state, so it converges even if events are lost or duplicated.
"""

from __future__ import annotations

from collections.abc import Container
from enum import Enum, auto

from msgspec import Struct

from natsfleet.jetstream_node.meta.state_machine import StreamAssignment


class Step(Enum):
    """A reconciliation step."""

    LEAVE = auto()
    """Stop accepting messages and API requests."""
    REMOVE = auto()
    """Delete the local replica."""
    OPEN = auto()
    """Open or create the local replica."""
    CONFIGURE = auto()
    """Apply the assigned configuration."""
    MOVE = auto()
    """Start a Raft membership change."""
    SETTLE = auto()
    """Record the completed move in the meta state."""
    SERVE = auto()
    """Start accepting messages and API requests."""


class ReplicaState(Struct, eq=False):
    """Reconciliation state of one stream on this node."""

    on_disk: bool = False
    """Whether the stream may have files on disk."""
    is_new: bool = False
    """The stream was created empty while this process ran, and this node has not served it yet."""
    is_open: bool = False
    open_error: str = ""
    """The error from the last failed attempt to open the stream."""
    is_leader: bool = False
    lost_leadership: bool = False
    """Leadership was lost after serving began, so cached state and subscriptions may be stale."""
    may_convert: bool = False
    """A move has begun that may give a memory stream its Raft group. This node then loses its leadership for a moment."""
    is_serving: bool = False
    is_readable: bool = False
    """The replica is an intact, caught-up voter, or was one when it lost its leader."""
    version: int = 0
    """Meta log index of the last configuration that the stream's own log is known to have."""
    caught_up_term: int = 0
    """The last term in which this node, as the stream's leader, has caught up with the meta log."""
    requested_move: int = 0
    """Meta log index of the last move submitted to the group."""
    completed_move: int = 0
    """Meta log index of the last move that the group completed."""


def next_step(
    assignment: StreamAssignment | None,
    replica: ReplicaState,
    *,
    local_id: int,
    removed: Container[int] = (),
    is_suspended: bool = False,
    is_disabled: bool = False,
) -> Step | None:
    """Return the next step, or None if there is nothing to do.

    A stream whose account has JetStream disabled is kept and replicated, but not served.
    """
    is_assigned = assignment is not None and local_id in assignment.hosts
    may_serve = is_assigned and replica.is_leader and not is_suspended and not is_disabled
    if replica.is_serving and (replica.lost_leadership or not may_serve):
        return Step.LEAVE
    if is_suspended:
        return None
    if assignment is None or not is_assigned:
        return Step.REMOVE if replica.on_disk else None
    if not replica.is_open:
        return None if replica.open_error else Step.OPEN
    if not replica.is_leader:
        return None
    if replica.version < assignment.version:
        return Step.CONFIGURE
    if not replica.is_serving and not assignment.restorer and not is_disabled:
        return Step.SERVE
    if assignment.move_index and replica.completed_move >= assignment.move_index:
        return Step.SETTLE
    is_due = assignment.move_index > replica.requested_move and not assignment.awaits_replacement(removed)
    return Step.MOVE if is_due else None
