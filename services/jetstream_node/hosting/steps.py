"""What a node does next about one stream, given what the list of streams says and how far it is. Pure.

Nothing here remembers what was asked: whatever got lost or came twice, looking again leads to the same end.
"""

from __future__ import annotations

from enum import Enum, auto

from services.jetstream_node.meta.machine import StreamRow


class Step(Enum):
    """One thing to do."""

    LEAVE = auto()
    """Take no messages and answer nobody any more."""
    REMOVE = auto()
    """Remove all that this node has of it."""
    OPEN = auto()
    """Open it, or make it."""
    CONFIGURE = auto()
    """Give it the configuration that it is to have."""
    MOVE = auto()
    """Have its group change its members."""
    SETTLE = auto()
    """Tell everybody that it has moved."""
    SERVE = auto()
    """Take messages and answer requests."""


class Here:
    """How far this node is with a stream."""

    __slots__ = ("asked", "broken", "held", "leads", "lost", "opened", "serves", "through", "version")

    def __init__(self) -> None:
        self.held = False
        """There may be something of it on disk."""
        self.opened = False
        self.broken = ""
        """Why it cannot be opened."""
        self.leads = False
        self.lost = False
        """Another node may have led since it began to serve: what it knows is old, and messages may not come here."""
        self.serves = False
        self.version = 0
        """The entry whose configuration it has."""
        self.asked = 0
        """The last move that its group was asked for."""
        self.through = 0
        """The last move that its group has made."""


def next_step(row: StreamRow | None, here: Here, *, me: int, is_suspended: bool = False) -> Step | None:
    """What is to be done first; None when everything is as it should be."""
    wanted = row is not None and me in row.hosts
    if here.serves and (is_suspended or here.lost or not (wanted and here.leads)):
        return Step.LEAVE
    if is_suspended:
        return None
    if row is None or not wanted:
        return Step.REMOVE if here.held else None
    if not here.opened:
        return None if here.broken else Step.OPEN
    if not here.leads:
        return None
    if here.version < row.version:
        return Step.CONFIGURE
    if not here.serves and not row.filling:
        return Step.SERVE
    if row.order and here.through >= row.order:
        return Step.SETTLE
    return Step.MOVE if row.order > here.asked else None
