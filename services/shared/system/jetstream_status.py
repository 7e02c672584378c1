"""What the jetstream_node reports about itself: in `JSZ`, and to the routers for their `VARZ` and `STATSZ`."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Struct

from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.wire.edge import parse_upward_prefix
from natsfleet.shared.wire.times import ZERO_TIME
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

HEARTBEAT_TIMEOUT_NS: Final = 15_000_000_000
"""By default an origin sends a heartbeat at least every 10 s; after this long without one it counts as disconnected."""
STREAM_ENDPOINTS: Final = ("JSZ", "HEALTHZ", "RAFTZ")


class _External(msgspec.Struct, frozen=True):
    api: str = ""
    deliver: str = ""


class _Error(msgspec.Struct, frozen=True):
    description: str = ""


class Source(msgspec.Struct, frozen=True):
    """A mirror or source. `active` is the time in nanoseconds since the origin's last message or heartbeat, or -1."""

    name: str
    lag: int = 0
    active: int = -1
    idle_heartbeat: int = 0
    external: _External = _External()
    error: _Error = _Error()

    @property
    def site(self) -> str:
        """The enrolled site that has the origin, or an empty string."""
        return parse_upward_prefix(self.external.deliver)

    @property
    def domain(self) -> str:
        """The JetStream domain of the origin, or an empty string."""
        match self.external.api.split("."):
            case ["$JS", domain, "API"]:
                return domain
        return ""

    @property
    def problem(self) -> str:
        """The error description, or an empty string while the origin is connected."""
        timeout_ns = max(HEARTBEAT_TIMEOUT_NS, self.idle_heartbeat * 3 // 2)
        return self.error.description or ("" if 0 <= self.active < timeout_ns else "no heartbeat from the origin")


class JszOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "JszEventOptions"

    account: str = ""
    accounts: bool = False
    streams: bool = False
    consumer: bool = False
    direct_consumer: bool = False
    config: bool = False
    leader_only: bool = False
    stream_leader_only: bool = False
    offset: int = 0
    limit: int = 0
    raft: bool = False


class RaftzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "RaftzEventOptions"

    account: str = ""
    group: str = ""


class NodeConfig(Struct, frozen=True, kw_only=True, omit_defaults=True):
    max_memory: int
    max_storage: int
    store_dir: str = ""
    sync_interval: int = 0
    sync_always: bool = False
    domain: str = ""
    compress_ok: bool = False
    unique_tag: str = ""
    strict: bool = False


class NodeLimits(Struct, frozen=True, kw_only=True, omit_defaults=True):
    max_request_batch: int = 0
    max_ack_pending: int = 0
    max_ha_assets: int = 0
    max_duplicate_window: int = 0
    default_max_consumers: int = 0
    max_batch_inflight_per_stream: int = 0
    max_batch_inflight_total: int = 0
    max_batch_size: int = 0
    max_batch_timeout: int = 0


class ApiStats(Struct, frozen=True, kw_only=True):
    level: int = 0
    total: int = 0
    errors: int = 0


class UsageStats(Struct, frozen=True, kw_only=True):
    """The usage of a node, or of one account on it. `storage` counts the bytes of file streams."""

    memory: int = 0
    storage: int = 0
    reserved_memory: int = 0
    reserved_storage: int = 0
    accounts: int = 0
    ha_assets: int = 0
    api: ApiStats = ApiStats()


class CatchUp(Struct, frozen=True):
    """The progress of a replica that needed a copy of its stream. `phase` is `waiting`, `copy` or `log`."""

    phase: str
    copies: int
    copied_bytes: int
    total_bytes: int


class PeerInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A member of a Raft group. `active` is the time since the leader last heard from it, in nanoseconds."""

    name: str
    current: bool
    offline: bool = False
    active: int
    lag: int = 0
    peer: str
    pending: bool = False
    catchup: CatchUp | None = None


class MetaSnapshot(Struct, frozen=True, kw_only=True):
    """`pending_entries` counts the entries that the log holds after its last snapshot.

    `pending_size` has the bytes of the entries that this node has applied since its last checkpoint, at `last_time`.
    """

    pending_entries: int
    pending_size: int = 0
    last_time: str = ZERO_TIME


class ApiBacklog(Struct, frozen=True):
    """The API requests that a node has accepted and not yet answered. `infos` only read."""

    requests: int = 0
    infos: int = 0


class MetaClusterInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: str
    leader: str = ""
    peer: str = ""
    replicas: list[PeerInfo] | None = None
    cluster_size: int
    quorum_needed: int
    pending: int
    pending_requests: int
    pending_infos: int
    snapshot: MetaSnapshot


class DiskWaitStats(Struct, frozen=True):
    """The background reads and writes that found all their threads busy. Times are in nanoseconds."""

    waiters: int = 0
    waits: int = 0
    wait_time: int = 0
    max_wait_time: int = 0


class JetStreamSummary(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The `jetstream` object of `VARZ`. It is empty on a node without JetStream."""

    config: NodeConfig | None = None
    stats: UsageStats | None = None
    meta: MetaClusterInfo | None = None
    limits: NodeLimits | None = None
    disk_waits: DiskWaitStats | None = None
    """`VARZ` has it outside this object."""


def parse_jetstream_summary(payload: bytes) -> JetStreamSummary:
    """Decode a report, or return an empty one if it is malformed. Any system user can publish one."""
    try:
        return decode_json(payload, JetStreamSummary)
    except InvalidJsonError:
        return JetStreamSummary()
