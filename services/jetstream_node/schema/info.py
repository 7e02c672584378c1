"""Stream info and consumer info, as API responses and `JSZ` contain them. Fields are in nats-server's order."""

from __future__ import annotations

from msgspec import Raw, Struct

from natsfleet.jetstream_node.schema.config import Placement
from natsfleet.shared.engine.queries import DeadLetterBacklog, PriorityGroupState, SequenceInfo, StreamState
from natsfleet.shared.system.jetstream_status import PeerInfo
from natsfleet.shared.wire.jetstream_values import ErrorInfo


class MovePeer(Struct, frozen=True):
    name: str
    peer: str


class MoveOrigin(Struct, frozen=True, omit_defaults=True):
    replicas: int
    placement: Placement | None = None


class MoveStatus(Struct, frozen=True):
    description: str
    type: str


class MoveInfo(Struct, frozen=True, kw_only=True):
    """Where a stream is moving to, and what it had before."""

    created: str
    name: str
    replicas: list[MovePeer]
    origin: MoveOrigin
    status: MoveStatus


class ClusterInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Where a stream or consumer runs. `replicas` is None if it is not replicated."""

    name: str = ""
    raft_group: str = ""
    leader: str = ""
    leader_since: str = ""
    system_account: bool = False
    traffic_account: str = ""
    replicas: list[PeerInfo] | None = None
    desired: MoveInfo | None = None


class ExternalInfo(Struct, frozen=True):
    api: str = ""
    deliver: str = ""


class TransformInfo(Struct, frozen=True):
    src: str = ""
    dest: str = ""


class SourceInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The progress of a mirror or source. `active` is the time since its last activity in nanoseconds, or -1."""

    name: str
    lag: int
    seq: int = 0
    active: int
    external: ExternalInfo | None = None
    filter_subject: str = ""
    subject_transforms: list[TransformInfo] = []
    error: ErrorInfo | None = None
    idle_heartbeat: int = 0
    """That of the origin's consumer, if it is above ten seconds. nats-server has no such field."""


class Origins(Struct, frozen=True):
    """A stream's mirror, or its sources."""

    mirror: SourceInfo | None = None
    sources: list[SourceInfo] = []


class Alternate(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: str
    domain: str = ""
    cluster: str


class StreamInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """`total`, `offset` and `limit` page the subjects in the state, and only `STREAM.INFO` has them."""

    total: int | None = None
    offset: int | None = None
    limit: int | None = None
    config: Raw
    created: str
    state: StreamState
    domain: str = ""
    cluster: ClusterInfo | None = None
    mirror: SourceInfo | None = None
    sources: list[SourceInfo] = []
    alternates: list[Alternate] = []
    ts: str
    did_create: bool = False


class ConsumerInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    stream_name: str
    name: str
    created: str
    config: Raw | None = None
    delivered: SequenceInfo
    ack_floor: SequenceInfo
    num_ack_pending: int
    num_redelivered: int
    num_waiting: int
    num_pending: int
    cluster: ClusterInfo | None = None
    push_bound: bool = False
    paused: bool = False
    pause_remaining: int = 0
    dead_letters: list[DeadLetterBacklog] = []
    ts: str
    priority_groups: list[PriorityGroupState] = []
    reset_seq: int = 0
