"""Stream and consumer configurations, as they appear in the API, the meta state, backups and the stream worker."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Final, Literal, TypeAlias, TypeVar

from msgspec import Raw, Struct, field
from msgspec.structs import replace

from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE
from natsfleet.shared.wire.go_json.encoding import encode_struct
from natsfleet.shared.wire.go_json.fields import Always, Choice, Duration, GoType, Int32, Int64, Time, Uint64, Verbatim
from natsfleet.shared.wire.jetstream_values import TIER_KEY

DeliverPolicy: TypeAlias = Literal["all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"]
PriorityPolicy: TypeAlias = Literal["", "overflow", "pinned_client", "prioritized"]


class SubjectTransformConfig(Verbatim, frozen=True):
    """Maps subjects that match `src` to `dest`."""

    src: str = ""
    dest: str = ""


class ExternalStream(Verbatim, frozen=True):
    """The API and delivery prefixes of an origin in another account or domain."""

    api: str = ""
    deliver: str = ""


class StreamConsumerSource(Verbatim, frozen=True):
    """An existing consumer to source from."""

    name: str = ""
    deliver_subject: str = ""


class StreamSource(Verbatim, frozen=True):
    """A mirror or source. Its JSON is hashed into the name of a durable consumer, so the encoding must not change."""

    name: str = ""
    opt_start_seq: Uint64 = 0
    opt_start_time: Time = ""
    filter_subject: str = ""
    subject_transforms: list[SubjectTransformConfig] = field(default_factory=list)
    external: ExternalStream = ExternalStream()
    consumer: StreamConsumerSource = StreamConsumerSource()

    @property
    def is_external(self) -> bool:
        """Whether the origin is in another account or domain."""
        return self.external != ExternalStream()


class Placement(Struct, frozen=True, omit_defaults=True):
    """Restricts the nodes that may host a stream or become its leader."""

    cluster: str = ""
    tags: list[str] = []
    preferred: str = ""


class RePublish(Struct, frozen=True, omit_defaults=True):
    """Publishes stored messages that match `src` to `dest`."""

    src: str = ""
    dest: str = ""
    headers_only: bool = False


class StreamConsumerLimits(Struct, frozen=True, omit_defaults=True):
    """Defaults and maximums for a stream's consumers."""

    inactive_threshold: Duration = 0
    max_ack_pending: int = 0

    def are_exceeded_by(self, consumer: ConsumerConfig | StreamConsumerLimits) -> bool:
        """Return whether a consumer's settings are above one of these maximums."""
        return (
            0 < self.max_ack_pending < consumer.max_ack_pending
            or 0 < self.inactive_threshold < consumer.inactive_threshold
        )


class StreamConfig(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """Fields are in the order of API responses. `streams.validation` fills in the server's defaults."""

    name: Always[str] = ""
    description: str = ""
    subjects: list[str] = []
    retention: Always[Literal["limits", "interest", "workqueue"]] = "limits"
    max_consumers: Always[int] = 0
    max_msgs: Always[Int64] = 0
    max_bytes: Always[Int64] = 0
    max_age: Always[Duration] = 0
    max_msgs_per_subject: Always[Int64] = 0
    max_msg_size: Int32 = 0
    discard: Always[Annotated[Literal["old", "new"], Choice(ignore_case=True)]] = "old"
    storage: Always[Literal["file", "memory"]] = "file"
    num_replicas: Always[int] = 0
    no_ack: bool = False
    duplicate_window: Duration = 0
    placement: Placement = Placement()
    mirror: StreamSource | None = None
    sources: Annotated[list[StreamSource], GoType("[]*server.StreamSource")] = []
    compression: Always[Annotated[Literal["none", "s2"], Choice(error="unknown compression algorithm")]] = "none"
    first_seq: Uint64 = 0
    subject_transform: SubjectTransformConfig | None = None
    republish: RePublish | None = None
    allow_direct: Always[bool] = False
    mirror_direct: Always[bool] = False
    discard_new_per_subject: bool = False
    sealed: Always[bool] = False
    deny_delete: Always[bool] = False
    deny_purge: Always[bool] = False
    allow_rollup_hdrs: Always[bool] = False
    consumer_limits: Always[StreamConsumerLimits] = StreamConsumerLimits()
    allow_msg_ttl: Always[bool] = False
    subject_delete_marker_ttl: Duration = 0
    allow_msg_counter: bool = False
    allow_atomic: bool = False
    allow_msg_schedules: bool = False
    persist_mode: Literal["", "default", "async"] = ""
    allow_batched: bool = False
    metadata: dict[str, str] = {}

    @property
    def storage_tier(self) -> str:
        """The name of the tier for its older messages, or an empty string."""
        return self.metadata.get(TIER_KEY, "")

    @property
    def reserved_bytes(self) -> int:
        """What it reserves on each replica, if positive. The `max_bytes` of a tiered stream says nothing about that."""
        return -1 if self.storage_tier else self.max_bytes


class ConsumerConfig(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """Fields are in the order of API responses. `consumers.validation` fills in the server's defaults.

    A full garbage collection visits every list in one step of the control plane, but no tuple of strings or numbers.
    """

    durable_name: str = ""
    name: str = ""
    description: str = ""
    deliver_policy: Always[Annotated[DeliverPolicy, Choice(aliases={"undefined": "all"})]] = "all"
    opt_start_seq: Uint64 = 0
    opt_start_time: Time = ""
    ack_policy: Always[Literal["none", "all", "explicit", "flow_control"]] = "none"
    ack_wait: Duration = 0
    max_deliver: int = 0
    backoff: tuple[Duration, ...] = ()
    filter_subject: str = ""
    filter_subjects: tuple[str, ...] = ()
    replay_policy: Always[Literal["instant", "original"]] = "instant"
    rate_limit_bps: Uint64 = 0
    sample_freq: str = ""
    max_waiting: int = 0
    max_ack_pending: int = 0
    flow_control: bool = False
    headers_only: bool = False
    max_batch: int = 0
    max_expires: Duration = 0
    max_bytes: int = 0
    deliver_subject: str = ""
    deliver_group: str = ""
    idle_heartbeat: Duration = 0
    inactive_threshold: Duration = 0
    num_replicas: Always[int] = 0
    mem_storage: bool = False
    direct: bool = False
    sourcing: bool = False
    metadata: dict[str, str] = {}
    pause_until: Time = ""
    priority_groups: tuple[str, ...] = ()
    priority_policy: Annotated[PriorityPolicy, Choice(aliases={"none": ""})] = ""
    priority_timeout: Duration = 0


ConfigT = TypeVar("ConfigT", StreamConfig, ConsumerConfig)

API_LEVEL: Final = 5
REQUIRED_LEVEL: Final = "_nats.req.level"
_LEVEL: Final = "_nats.level"
_VERSION: Final = "_nats.ver"
_VERSIONS: Final = {_LEVEL: str(API_LEVEL), _VERSION: COMPATIBLE_RELEASE}
NAME_CHARS_MAX: Final = 255
DESCRIPTION_BYTES_MAX: Final = 4096
METADATA_BYTES_MAX: Final = 131_072


class ReplicaRule(Struct, frozen=True, gc=False):
    """The part of a consumer's configuration that decides the count. The stream's part can change later."""

    configured: int
    is_durable: bool

    @classmethod
    def of(cls, config: ConsumerConfig) -> ReplicaRule:
        return cls(config.num_replicas, bool(config.durable_name))

    def resolve(self, stream: StreamConfig) -> int:
        return self.configured or (stream.num_replicas if self.is_durable or stream.retention != "limits" else 1)


def count_consumer_replicas(config: ConsumerConfig, stream: StreamConfig) -> int:
    return ReplicaRule.of(config).resolve(stream)


def encode_config(config: ConfigT, *, versions: bool = False) -> Raw:
    """Encode a configuration for a response. With `versions`, add the server version and API level to its metadata."""
    if versions:
        config = replace(config, metadata=dict(sorted((config.metadata | _VERSIONS).items())))
    return Raw(encode_struct(config))


def with_api_level(config: ConfigT, level: int) -> ConfigT:
    """Return the configuration with its required API level set, discarding version metadata echoed by the client."""
    if not config.metadata:
        return replace(config, metadata={REQUIRED_LEVEL: str(level)})
    user_metadata = {
        name: text for name, text in config.metadata.items() if name not in (_LEVEL, _VERSION, REQUIRED_LEVEL)
    }
    return replace(config, metadata=dict(sorted({**user_metadata, REQUIRED_LEVEL: str(level)}.items())))


def metadata_size(metadata: Mapping[str, str]) -> int:
    """Return the total size of the keys and values in bytes."""
    return sum(len(name.encode()) + len(text.encode()) for name, text in metadata.items())
