"""Health and recovery operations and incidents (`engine/drive/src/streams/worker/commands.rs`)."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

import msgspec

from services.shared.config.options.jetstream import BatchLimits

_EPOCH_SHIFT: Final = 32


def epoch(term: int) -> int:
    """Return the number of quorum-loss recoveries started before a Raft term."""
    return term >> _EPOCH_SHIFT


class Operation(msgspec.Struct, tag=True, frozen=True):
    """Base class of operations, which are sent as JSON tagged with the class name."""


class Assign(Operation, frozen=True):
    """Set the nodes assigned to a stream. Recovery waits for all of them."""

    group: int
    nodes: tuple[int, ...]


class SetRemoved(Operation, frozen=True):
    """Set the nodes that the operator has removed. Recovery does not wait for them."""

    nodes: tuple[int, ...]


class SetBatchLimits(Operation, frozen=True):
    """Set the batch limits of the streams that this node leads."""

    limits: BatchLimits


class SetFormat(Operation, frozen=True):
    """Set the stored format in which leaders propose entries."""

    version: int


class NewKey(NamedTuple):
    """A data key with the engine's name for its cipher, and the bytes of its secret."""

    id: int
    cipher: str
    secret: list[int]


class SetKeys(Operation, frozen=True):
    """Replace the data keys. Files are rewritten with the last one, and the incident `reencrypted` reports the end."""

    keys: list[NewKey]


class EncryptionStatus(Operation, frozen=True):
    """Get the progress of that rewrite and the number of files that failed authentication."""


class SetMetaId(Operation, frozen=True):
    """Set the meta group ID. Raft packets with a different ID are ignored."""

    meta_id: int


class SetCatchUpLimit(Operation, frozen=True):
    """Limit the bytes in flight to all followers that are catching up. 0 means no limit."""

    max_bytes: int


class SetMemoryLimits(Operation, frozen=True):
    """Apply a `MemoryBudget`. With `streams_bytes` of None, only the reported size of memory streams is limited."""

    streams_bytes: int | None
    cache_bytes: int
    uncommitted_bytes: int


class StreamUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The size of one replica of a stream, and the quota that it counts against."""

    account: int
    replicas: int
    storage: str
    bytes: int


class SetRemoteUsage(Operation, frozen=True):
    """Set the sizes of streams by group, as their leaders reported them. None removes a stream."""

    streams: list[tuple[int, StreamUsage | None]]


class AwaitUsage(Operation, frozen=True):
    """Wait until a stream that this node leads in an account with storage limits has changed size.

    The response has the sizes by group, or null for a stream that this node no longer reports.
    """


class Rescue(Operation, frozen=True):
    """For `for_ns`, allow the group to recover as soon as `quorum` of its nodes respond."""

    group: int
    quorum: int
    for_ns: int


class Quarantine(Operation, frozen=True):
    """Quarantine the local replica of a stream if it holds messages. The caller must then remove the stream."""

    group: int
    reason: str


class LeaveMeta(Operation, frozen=True):
    """Drop this node's replica of the meta group."""


class Inspect(Operation, frozen=True):
    """List the unhealthy replicas by group: `no_leader`, `not_voter`, `behind` or `damaged`."""


class Counters(Operation, frozen=True):
    """Get the message, byte and consumer counts of each open stream, by group."""


class Status(Operation, frozen=True):
    """Get the Raft state of every replica, by group, and disk statistics."""


class SequenceRange(msgspec.Struct, frozen=True, array_like=True):
    """Stream sequences from `first` to `last`, inclusive."""

    first: int
    last: int


class Incident(msgspec.Struct, frozen=True):
    """A health or recovery event in a local replica. `last` and `index` are Raft indexes."""

    what: Literal[
        "recovered",
        "diverged",
        "quarantined",
        "replicas_differ",
        "damage_found",
        "repaired",
        "lost",
        "unknown_format",
        "stopped",
        "checkpoint_wanted",
        "reencrypted",
        "readable",
        "unreadable",
    ]
    last: int = 0
    index: int = 0
    reason: str = ""
    path: str = ""
    messages: int = 0
    ranges: tuple[SequenceRange, ...] = ()
    is_leader: bool = False
