"""The stream configuration, as it appears in the API, the meta state and the stream worker."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Struct, field

from services.shared.wire.go_json.fields import Always, Choice, Duration, GoType, Int32, Int64, Time, Uint64, Verbatim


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


class StreamConfig(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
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
