"""Builds the `JSZ` response: totals, and details per account and stream."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.structs import asdict

from natsfleet.jetstream_node.schema.config import API_LEVEL
from natsfleet.jetstream_node.schema.info import ClusterInfo, SourceInfo
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.engine.operations import StreamCounts
from natsfleet.shared.engine.queries import DeadLetterBacklog, StreamState
from natsfleet.shared.system.jetstream_status import (
    ApiStats,
    JszOptions,
    MetaClusterInfo,
    NodeConfig,
    NodeLimits,
    UsageStats,
)

ACCOUNTS_PAGE: Final = 1024
DEFAULT_SYNC_INTERVAL_NS: Final = 120_000_000_000
"""Reported as `sync_interval` when every write is fsynced before it is acknowledged."""
UNLIMITED: Final = (1 << 64) - 1


class ReplicaTotals(Struct, kw_only=True):
    """The bytes that this node's replicas store and reserve, and how many of them have peers."""

    memory: int = 0
    storage: int = 0
    reserved_memory: int = 0
    reserved_storage: int = 0
    replicated: int = 0

    def add_assignment(self, stream: Stream) -> None:
        """Add what follows from a stream's assignment, which is everything but the stored bytes."""
        config = stream.config
        if config.storage == "memory":
            self.reserved_memory += max(config.reserved_bytes, 0)
        else:
            self.reserved_storage += max(config.reserved_bytes, 0)
        self.replicated += len(stream.assignment.hosts) > 1


class AccountReplicas(ReplicaTotals, kw_only=True):
    """One account's replicas on this node. `details` has the encoded `StreamDetail`s that the request asks for."""

    streams: int = 0
    consumers: int = 0
    messages: int = 0
    led_streams: int = 0
    led_consumers: int = 0
    details: list[Raw] = []

    def add(self, stream: Stream, counts: StreamCounts, *, local_bytes: int, is_led: bool) -> None:
        self.add_assignment(stream)
        if stream.config.storage == "memory":
            self.memory += local_bytes
        else:
            self.storage += local_bytes
        self.streams += 1
        self.consumers += counts.consumer_count
        self.messages += counts.messages
        if is_led:
            self.led_streams += 1
            self.led_consumers += counts.consumer_count


class ConsumerGroup(Struct, frozen=True):
    name: str
    raft_group: str


class StreamDetail(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Streams and consumers are encoded while they are collected, so that encoding the response only has to copy them."""

    name: str
    created: str
    cluster: ClusterInfo
    config: Raw | None = None
    state: StreamState
    dead_letters: list[DeadLetterBacklog] = []
    consumer_detail: list[Raw] = []
    direct_consumer_detail: list[Raw] = []
    mirror: SourceInfo | None = None
    sources: list[SourceInfo] = []
    stream_raft_group: str = ""
    consumer_raft_groups: list[ConsumerGroup] = []


class AccountDetail(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One account on this node. nats-server reports the account's limits as its reservations."""

    name: str
    id: str
    memory: int
    storage: int
    reserved_memory: int
    reserved_storage: int
    accounts: int
    """Always 0, as in nats-server."""
    ha_assets: int
    api: ApiStats
    stream_detail: list[Raw] = []


class Jsz(UsageStats, frozen=True, kw_only=True):
    server_id: str
    now: str
    config: NodeConfig
    limits: NodeLimits
    streams: int
    streams_leader: int | UnsetType
    consumers: int
    consumers_leader: int | UnsetType
    messages: int
    bytes: int
    meta_cluster: MetaClusterInfo | UnsetType
    account_details: list[AccountDetail] | UnsetType
    total: int
    incidents: Mapping[str, int] | UnsetType


class StreamStats(Struct, frozen=True, kw_only=True):
    """The state of this node's replicas. `by_account` is keyed by account number, and omits accounts without replicas."""

    by_account: Mapping[int, AccountReplicas]
    meta: MetaClusterInfo | None


def build_config(node: NodeSettings) -> NodeConfig:
    """Return the node's JetStream configuration."""
    settings = node.options
    return NodeConfig(
        max_memory=node.memory_bytes,
        max_storage=node.file_bytes,
        store_dir=node.directory,
        sync_interval=settings.sync_interval_ns or DEFAULT_SYNC_INTERVAL_NS,
        sync_always=not settings.sync_interval_ns,
        domain=settings.domain,
        compress_ok=settings.max_memory_bytes > 0 and settings.max_file_bytes > 0,
        unique_tag=settings.unique_tag,
        strict=settings.strict,
    )


def build_limits(settings: JetStreamOptions) -> NodeLimits:
    """Return the server-wide limits."""
    limits = settings.limits
    return NodeLimits(
        max_request_batch=limits.max_request_batch,
        max_ack_pending=limits.max_ack_pending,
        max_ha_assets=limits.max_ha_assets,
        max_duplicate_window=limits.duplicate_window_ns,
        default_max_consumers=limits.default_max_consumers,
        max_batch_inflight_per_stream=limits.batch.max_inflight_per_stream,
        max_batch_inflight_total=limits.batch.max_inflight_total,
        max_batch_size=limits.batch.max_msgs,
        max_batch_timeout=limits.batch.timeout_ns,
    )


def build_stats(accounts: Collection[Account], totals: ReplicaTotals, *, has_meta_group: bool) -> UsageStats:
    """Return the usage totals across all accounts. `totals` covers those that have JetStream enabled."""
    enabled = [account for account in accounts if account.limits is not None]
    requests, errors = sum(account.requests for account in enabled), sum(account.errors for account in enabled)
    return UsageStats(
        memory=totals.memory,
        storage=totals.storage,
        reserved_memory=totals.reserved_memory,
        reserved_storage=totals.reserved_storage,
        accounts=len(enabled),
        ha_assets=totals.replicated + has_meta_group,
        api=ApiStats(level=API_LEVEL, total=requests, errors=errors),
    )


def build_jsz(
    node: NodeSettings,
    accounts: Collection[Account],
    stats: StreamStats,
    options: JszOptions,
    *,
    server_id: str,
    now: str,
    incidents: Mapping[str, int],
) -> Jsz:
    """Build the response with the level of detail that `options` requests."""
    enabled = sorted((account for account in accounts if account.limits is not None), key=lambda item: item.name)
    replicas = [stats.by_account[account.number] for account in enabled if account.number in stats.by_account]
    totals = ReplicaTotals(
        memory=sum(each.memory for each in replicas),
        storage=sum(each.storage for each in replicas),
        reserved_memory=sum(each.reserved_memory for each in replicas),
        reserved_storage=sum(each.reserved_storage for each in replicas),
        replicated=sum(each.replicated for each in replicas),
    )
    page: list[Account] = []
    if options.streams or options.consumer or options.accounts or options.account:
        selected = [account for account in enabled if options.account in ("", account.name)]
        page = selected[max(options.offset, 0) :][: options.limit or ACCOUNTS_PAGE]
    return Jsz(
        **asdict(build_stats(accounts, totals, has_meta_group=stats.meta is not None)),
        server_id=server_id,
        now=now,
        config=build_config(node),
        limits=build_limits(node.options),
        streams=sum(each.streams for each in replicas),
        streams_leader=sum(each.led_streams for each in replicas if options.raft) or UNSET,
        consumers=sum(each.consumers for each in replicas),
        consumers_leader=sum(each.led_consumers for each in replicas if options.raft) or UNSET,
        messages=sum(each.messages for each in replicas),
        bytes=totals.memory + totals.storage,
        meta_cluster=stats.meta or UNSET,
        account_details=[build_account_detail(account, stats) for account in page] or UNSET,
        total=len(enabled),
        incidents=incidents or UNSET,
    )


def build_account_detail(account: Account, stats: StreamStats) -> AccountDetail:
    """Return one account's usage, with the details of its streams that were collected."""
    limits, replicas = account.limits, stats.by_account.get(account.number) or AccountReplicas()
    memory, storage = (limits.max_memory_bytes, limits.max_file_bytes) if limits is not None else (0, 0)
    return AccountDetail(
        name=account.name,
        id=account.name,
        memory=replicas.memory,
        storage=replicas.storage,
        reserved_memory=memory if memory >= 0 else UNLIMITED,
        reserved_storage=storage if storage >= 0 else UNLIMITED,
        accounts=0,
        ha_assets=replicas.replicated,
        api=ApiStats(total=account.requests, errors=account.errors),
        stream_detail=replicas.details,
    )
