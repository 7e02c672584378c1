"""Operations and incidents about health and recovery (`engine/drive/src/streams/operations.rs`)."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

_EPOCH_SHIFT: Final = 32


def epoch(term: int) -> int:
    """How many recoveries from a lost quorum were begun before a Raft term."""
    return term >> _EPOCH_SHIFT


class Operation(msgspec.Struct, tag=True, frozen=True):
    """Sent as JSON, tagged with the name of its class."""


class Assign(Operation, frozen=True):
    """These nodes have, or are to get, a copy of the stream. A recovery waits for all of them."""

    group: int
    nodes: tuple[int, ...]


class SetRemoved(Operation, frozen=True):
    """The operator has removed these nodes. A recovery does not wait for them."""

    nodes: tuple[int, ...]


class SetMetaId(Operation, frozen=True):
    """Raft packets of other meta groups are ignored from now on."""

    meta_id: int


class Rescue(Operation, frozen=True):
    """For a while the group may recover as soon as `quorum` of its nodes answer."""

    group: int
    quorum: int
    for_ns: int


class Quarantine(Operation, frozen=True):
    """Moves this node's copy of a stream to quarantine, if it holds messages. The stream is to be removed afterwards."""

    group: int
    reason: str


class LeaveMeta(Operation, frozen=True):
    """Drops this node's replica of the meta group."""


class Inspect(Operation, frozen=True):
    """Answers with the unhealthy replicas by group: `no_leader`, `not_voter`, `behind` or `damaged`."""


class Counters(Operation, frozen=True):
    """Answers with the messages, bytes and consumers of each open stream, by group."""


class Status(Operation, frozen=True):
    """Answers with the Raft state of every replica, by group, and with figures of the disk."""


class Incident(msgspec.Struct, frozen=True):
    """What happened to this node's replica of a group. `last` and `index` are Raft indexes."""

    what: Literal["recovered", "diverged", "quarantined", "replicas_differ", "unknown_format", "checkpoint_wanted"]
    last: int = 0
    index: int = 0
    reason: str = ""
    path: str = ""
