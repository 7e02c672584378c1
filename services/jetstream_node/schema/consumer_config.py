"""The consumer configuration, as it appears in the API, backups and the stream worker."""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

from msgspec import Struct

from services.shared.wire.go_json.fields import Always, Choice, Duration, Time, Uint64

DeliverPolicy: TypeAlias = Literal["all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject"]
PriorityPolicy: TypeAlias = Literal["", "overflow", "pinned_client", "prioritized"]


class ConsumerConfig(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Fields are in the order of API responses. `consumers.validation` fills in the server's defaults."""

    durable_name: str = ""
    name: str = ""
    description: str = ""
    deliver_policy: Always[Annotated[DeliverPolicy, Choice(aliases={"undefined": "all"})]] = "all"
    opt_start_seq: Uint64 = 0
    opt_start_time: Time = ""
    ack_policy: Always[Literal["none", "all", "explicit", "flow_control"]] = "none"
    ack_wait: Duration = 0
    max_deliver: int = 0
    backoff: list[Duration] = []
    filter_subject: str = ""
    filter_subjects: list[str] = []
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
    priority_groups: list[str] = []
    priority_policy: Annotated[PriorityPolicy, Choice(aliases={"none": ""})] = ""
    priority_timeout: Duration = 0
