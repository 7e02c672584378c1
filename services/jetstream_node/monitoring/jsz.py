"""Builds the `JSZ` response: totals, and details per account and stream."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec import UNSET, Raw, Struct, UnsetType
from msgspec.structs import asdict, replace

from services.jetstream_node.schema.config import API_LEVEL
from services.jetstream_node.schema.info import ClusterInfo, SourceInfo
from services.jetstream_node.streams.registry import Account, Stream
from services.jetstream_node.streams.settings import NodeSettings
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.operations import StreamCounts
from services.shared.engine.queries import DeadLetterBacklog, StreamState
from services.shared.system.jetstream_status import (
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


class ReplicaTotals(Struct, frozen=True, kw_only=True):
    """The bytes that this node's replicas store and reserve, and how many of them have peers."""

    memory: int = 0
    storage: int = 0
    reserved_memory: int = 0
    reserved_storage: int = 0
    replicated: int = 0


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
    """The state of this node's streams, by Raft group. `details` has the encoded `StreamDetail`s that were requested."""

    counts: Mapping[int, StreamCounts]
    details: Mapping[int, Raw]
    led: Collection[int]
    meta: MetaClusterInfo | None

    def local_streams(self, account: Account) -> list[Stream]:
        """Return the account's streams that have a replica on this node."""
        return [stream for stream in account.streams.values() if stream.group in self.counts]

    def used_bytes(self, streams: Iterable[Stream], storage: str) -> int:
        return sum(self.counts[stream.group].bytes for stream in streams if stream.config.storage == storage)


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


def sum_reservations(streams: Iterable[Stream]) -> ReplicaTotals:
    """Return the totals that follow from the assignments of these streams, which are all but the stored bytes."""
    reserved, replicated = {"memory": 0, "file": 0}, 0
    for stream in streams:
        reserved[stream.config.storage] += max(stream.config.max_bytes, 0)
        replicated += len(stream.assignment.hosts) > 1
    return ReplicaTotals(reserved_memory=reserved["memory"], reserved_storage=reserved["file"], replicated=replicated)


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
    streams = [stream for account in enabled for stream in stats.local_streams(account)]
    counts = [stats.counts[stream.group] for stream in streams]
    led = [stats.counts[stream.group] for stream in streams if options.raft and stream.group in stats.led]
    memory, storage = stats.used_bytes(streams, "memory"), stats.used_bytes(streams, "file")
    totals = replace(sum_reservations(streams), memory=memory, storage=storage)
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
        streams=len(streams),
        streams_leader=len(led) or UNSET,
        consumers=sum(each.consumer_count for each in counts),
        consumers_leader=sum(each.consumer_count for each in led) or UNSET,
        messages=sum(each.messages for each in counts),
        bytes=memory + storage,
        meta_cluster=stats.meta or UNSET,
        account_details=[build_account_detail(account, stats) for account in page] or UNSET,
        total=len(enabled),
        incidents=incidents or UNSET,
    )


def build_account_detail(account: Account, stats: StreamStats) -> AccountDetail:
    """Return one account's usage, with the details of its streams that were collected."""
    limits, streams = account.limits, stats.local_streams(account)
    memory, storage = (limits.max_memory_bytes, limits.max_file_bytes) if limits is not None else (0, 0)
    return AccountDetail(
        name=account.name,
        id=account.name,
        memory=stats.used_bytes(streams, "memory"),
        storage=stats.used_bytes(streams, "file"),
        reserved_memory=memory if memory >= 0 else UNLIMITED,
        reserved_storage=storage if storage >= 0 else UNLIMITED,
        accounts=0,
        ha_assets=sum_reservations(streams).replicated,
        api=ApiStats(total=account.requests, errors=account.errors),
        stream_detail=[stats.details[stream.group] for stream in streams if stream.group in stats.details],
    )
