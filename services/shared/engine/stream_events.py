"""Events that the stream worker reports to the control plane.

The native module returns tagged tuples (`engine/py/src/streams.rs`). Field order here must match theirs.
"""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias, get_args

from msgspec import Struct, convert


class _Tagged(Struct, frozen=True, tag=True, array_like=True, forbid_unknown_fields=True):
    """Decoded from a tuple whose first item is the class name."""


class RequestFailure(NamedTuple):
    """The fields of a JetStream API error."""

    code: int
    err_code: int
    description: str


class RequestCompleted(_Tagged, frozen=True):
    """The result of a command or query: either `json` or `failure`."""

    request_id: int
    json: str | None
    failure: RequestFailure | None


class ArchiveChunk(_Tagged, frozen=True):
    """Part of a stream backup. `next_seq` is 0 in the last chunk."""

    request_id: int
    next_seq: int
    data: bytes


class StreamNotification(_Tagged, frozen=True):
    """A change in a stream or consumer, such as one that causes an advisory."""

    group: int
    json: str


class MetaEntryCommitted(_Tagged, frozen=True):
    """The meta group committed an entry."""

    index: int
    data: bytes


class MetaSnapshotReceived(_Tagged, frozen=True):
    """A snapshot from the meta leader replaces this node's meta state. The control plane confirms once it is on disk."""

    index: int
    data: bytes


class RoleChanged(_Tagged, frozen=True):
    """This node's role in a group (`leader`, `follower` or `non_member`), the leader or the term changed.

    `leader` is 0 if unknown. A new leader reports its role only after applying all earlier committed entries.
    """

    group: int
    role: str
    leader: int
    term: int


class MembershipChanged(_Tagged, frozen=True):
    """A membership change completed. Only the leader reports it."""

    group: int
    change_id: int
    nodes: list[int]


class IncidentReported(_Tagged, frozen=True):
    """An `operations.Incident` occurred in a group."""

    group: int
    json: str


class StorageWarning(_Tagged, frozen=True):
    """A warning for the log."""

    text: str


class WalStatusChanged(_Tagged, frozen=True):
    """The WAL cannot be written, or is writable again if `error` is empty."""

    error: str


StreamEvent: TypeAlias = (
    RequestCompleted
    | ArchiveChunk
    | StreamNotification
    | MetaEntryCommitted
    | MetaSnapshotReceived
    | RoleChanged
    | MembershipChanged
    | IncidentReported
    | StorageWarning
    | WalStatusChanged
)

_TYPES: Final[dict[object, type[StreamEvent]]] = {kind.__struct_config__.tag: kind for kind in get_args(StreamEvent)}


def decode_stream_event(raw: tuple[object, ...]) -> StreamEvent:
    """Convert a tuple from the native module, checking every field's type."""
    return convert(raw, _TYPES[raw[0]])
