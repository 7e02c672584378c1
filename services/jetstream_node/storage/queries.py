"""Read-only queries to the stream worker, and their results (`engine/streams/src/stream/queries.rs`)."""

from __future__ import annotations

from typing import TypeVar

from msgspec import Struct, field

from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.fields import Call, JsonObject, Time, Uint64
from services.jetstream_node.schema.stream_config import StreamSource

T = TypeVar("T")


class Query(Call[T], frozen=True):
    """A query on the local replica of a stream."""


class DeadLetterBacklog(Struct, frozen=True, omit_defaults=True):
    """The dead letters that wait for one `stream`. `error` is why they are stuck, if they are."""

    stream: str
    pending: int
    error: str = ""


class StreamView(Struct, frozen=True):
    """A stream's `state` in API format, and the paging of its subject counts."""

    state: JsonObject
    total: int = 0
    offset: int = 0
    limit: int = 0
    dead_letters: list[DeadLetterBacklog] = []


class ConsumerView(Struct, frozen=True, omit_defaults=True):
    """A consumer's state. `watch` is the ID for an interest watch. The control plane fills in `cluster`."""

    name: str
    created: str
    config: ConsumerConfig
    delivered: JsonObject
    ack_floor: JsonObject
    num_ack_pending: int
    num_redelivered: int
    num_waiting: int
    num_pending: int
    watch: int
    cluster: JsonObject | None = None
    push_bound: bool = False
    paused: bool = False
    pause_remaining: int = 0
    priority_groups: list[JsonObject] = []
    reset_seq: int = 0
    held_back: str = ""
    stuck_since: str = ""
    dead_letters: list[DeadLetterBacklog] = []


class ConsumerViews(Struct, frozen=True):
    """The result of `Consumers`."""

    consumers: list[ConsumerView]


class ConsumerDefinition(Struct, frozen=True):
    """A consumer without its state."""

    name: str
    created: str
    config: ConsumerConfig
    watch: int


class DefinitionPage(Struct, frozen=True):
    """The result of `ConsumerDefinitions`."""

    consumers: list[ConsumerDefinition]


class ConsumerBackup(Struct, frozen=True):
    """A consumer with its `state` in backup format."""

    name: str
    config: ConsumerConfig
    state: JsonObject


class ConsumerBackups(Struct, frozen=True):
    """The result of `ConsumerStates`."""

    consumers: list[ConsumerBackup]


class SourceView(Struct, frozen=True):
    """The progress of a mirror or source. `active` is the time since its last activity in nanoseconds, or -1."""

    key: Uint64 = 0
    index: int = 0
    config: StreamSource = StreamSource()
    seq: Uint64 = 0
    message_seq: Uint64 = 0
    message_time: int = 0
    """The origin's sequence and timestamp of the last message that was copied, or 0 if they are unknown."""
    identity: str = ""
    lag: Uint64 = 0
    active: int = -1
    error: JsonObject | None = None
    """Why the stream rejected the next message."""


class SourceViews(Struct, frozen=True):
    """The result of `Sources`, in the order of the configuration."""

    sources: list[SourceView] = field(name="copies")


class Info(Query[StreamView], frozen=True, tag="info"):
    """Get the stream's state. Also the body of `STREAM.INFO`."""

    go_type = "JSApiStreamInfoRequest"

    offset: int = 0
    deleted_details: bool = False
    subjects_filter: str = ""


class Message(Query[JsonObject], frozen=True, tag="message"):
    """Get one message in API format. Also the body of `STREAM.MSG.GET`."""

    go_type = "JSApiMsgGetRequest"

    seq: Uint64 = 0
    last_by_subj: str = ""
    next_by_subj: str = ""
    batch: int = 0
    max_bytes: int = 0
    start_time: Time = ""
    multi_last: list[str] = field(default_factory=list)
    up_to_seq: Uint64 = 0
    up_to_time: Time = ""
    no_hdr: bool = False


class ConsumerInfo(Query[ConsumerView], frozen=True, tag="consumer"):
    """Get the state of one consumer."""

    name: str


class Consumers(Query[ConsumerViews], frozen=True, tag="consumers"):
    """Get the state of every consumer, or of those in `names` that exist."""

    names: list[str] | None = None


class ConsumerDefinitions(Query[DefinitionPage], frozen=True, tag="definitions"):
    """Get up to `limit` consumers in name order, starting after the name `after`."""

    after: str
    limit: int


class ConsumerStates(Query[ConsumerBackups], frozen=True, tag="states"):
    """Get every consumer with its pending messages, for a backup."""


class Sources(Query[SourceViews], frozen=True, tag="copies"):
    """Get the progress of the mirror or of each source."""

    like: StreamSource | None = None
    """Limits the result to the sources with this origin, these filters and these transforms."""


class FollowerProgress(Struct, frozen=True):
    """The leader's view of a follower. `lag` counts log entries."""

    node: int
    lag: int
    inactive_ns: int = field(name="silent_ns")
    alive: bool
    current: bool


class RaftStatus(Struct, frozen=True):
    """This node's view of a Raft group. Only the leader has `followers`."""

    leader: int = 0
    term: int = 0
    vote: int = 0
    commit: int = 0
    applied: int = 0
    compacted: int = field(default=0, name="floor")
    last: int = 0
    last_term: int = 0
    voters: list[int] = []
    followers: list[FollowerProgress] = field(default_factory=list, name="others")
    is_changing: bool = False
    is_assigned: bool = field(default=False, name="is_wanted")
