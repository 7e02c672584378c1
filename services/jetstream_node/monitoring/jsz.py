"""Builds the `JSZ` response: totals, and details per account and stream."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct, to_builtins
from msgspec.structs import replace

from services.jetstream_node.api.handlers.request import build_consumer_info
from services.jetstream_node.schema.config import API_LEVEL, render_config
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.storage.queries import ConsumerView, StreamView
from services.jetstream_node.streams.registry import Account, Consumer, Stream
from services.jetstream_node.streams.settings import NodeSettings
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.wire.times import rfc3339

FIELDS: Final = {
    "account": "string",
    "accounts": "bool",
    "streams": "bool",
    "consumer": "bool",
    "direct_consumer": "bool",
    "config": "bool",
    "leader_only": "bool",
    "stream_leader_only": "bool",
    "offset": "int",
    "limit": "int",
    "raft": "bool",
}
"""Request options and their types."""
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


class StreamStats(Struct, frozen=True, kw_only=True):
    """State of this node's streams, keyed by Raft group.

    `streams` holds the `info` query results. `consumers`, `clusters` and `sources` are filled on request. `led` are the
    groups that this node leads. `meta` describes the meta group and is empty on a standalone node.
    """

    streams: Mapping[int, StreamView]
    consumers: Mapping[int, Sequence[ConsumerView]]
    clusters: Mapping[int, Mapping[str, Any]]
    sources: Mapping[int, Mapping[str, Any]]
    led: Collection[int]
    meta: Mapping[str, Any]

    def local_streams(self, account: Account) -> list[Stream]:
        """Return the account's streams that have a replica on this node."""
        return [stream for stream in account.streams.values() if stream.group in self.streams]

    def consumer_count(self, stream: Stream) -> int:
        """Return the number of consumers of a stream."""
        count: int = self.streams[stream.group].state["consumer_count"]
        return count


def build_config(node: NodeSettings) -> JsonObject:
    """Return the node's JetStream configuration."""
    settings = node.options
    always = {} if settings.sync_interval_ns else {"sync_always": True}
    return {
        "max_memory": node.memory_bytes,
        "max_storage": node.file_bytes,
        "store_dir": node.directory,
        "sync_interval": settings.sync_interval_ns or DEFAULT_SYNC_INTERVAL_NS,
        **always,
        **({"domain": settings.domain} if settings.domain else {}),
        **({"compress_ok": True} if settings.max_memory_bytes > 0 and settings.max_file_bytes > 0 else {}),
        **({"unique_tag": settings.unique_tag} if settings.unique_tag else {}),
        **({"strict": True} if settings.strict else {}),
    }


def build_limits(settings: JetStreamOptions) -> JsonObject:
    """Return the server-wide limits that are set."""
    entries = {
        "max_request_batch": settings.limits.max_request_batch,
        "max_ack_pending": settings.limits.max_ack_pending,
        "max_ha_assets": settings.limits.max_ha_assets,
        "max_duplicate_window": settings.limits.duplicate_window_ns,
        "default_max_consumers": settings.limits.default_max_consumers,
        "max_batch_inflight_per_stream": settings.limits.batch.max_inflight_per_stream,
        "max_batch_inflight_total": settings.limits.batch.max_inflight_total,
        "max_batch_size": settings.limits.batch.max_msgs,
        "max_batch_timeout": settings.limits.batch.timeout_ns,
    }
    return {name: value for name, value in entries.items() if value}


def build_stats(accounts: Collection[Account], totals: ReplicaTotals, *, has_meta_group: bool) -> JsonObject:
    """Return the usage totals across all accounts. `totals` covers those that have JetStream enabled."""
    enabled = [account for account in accounts if account.limits is not None]
    return {
        "memory": totals.memory,
        "storage": totals.storage,
        "reserved_memory": totals.reserved_memory,
        "reserved_storage": totals.reserved_storage,
        "accounts": len(enabled),
        "ha_assets": totals.replicated + has_meta_group,
        "api": {
            "level": API_LEVEL,
            "total": sum(account.requests for account in enabled),
            "errors": sum(account.errors for account in enabled),
        },
    }


def sum_reservations(streams: Iterable[Stream]) -> ReplicaTotals:
    """Return the totals that follow from the assignments of these streams, which are all but the stored bytes."""
    reserved, replicated = {"memory": 0, "file": 0}, 0
    for stream in streams:
        reserved[stream.config.storage] += max(stream.config.max_bytes, 0)
        replicated += len(stream.assignment.hosts) > 1
    return ReplicaTotals(reserved_memory=reserved["memory"], reserved_storage=reserved["file"], replicated=replicated)


def _used_bytes(streams: Collection[Stream], stats: StreamStats) -> dict[str, int]:
    used = {"memory": 0, "file": 0}
    for stream in streams:
        used[stream.config.storage] += _state(stream, stats).get("bytes", 0)
    return {"memory": used["memory"], "storage": used["file"]}


def _state(stream: Stream, stats: StreamStats) -> Mapping[str, Any]:
    return stats.streams[stream.group].state


def build_jsz(
    node: NodeSettings,
    accounts: Collection[Account],
    stats: StreamStats,
    options: Mapping[str, Any],
    *,
    server_id: str,
    now_ns: int,
) -> JsonObject:
    """Build the response with the level of detail that `options` requests."""
    enabled = sorted((account for account in accounts if account.limits is not None), key=lambda item: item.name)
    streams = [stream for account in enabled for stream in stats.local_streams(account)]
    led = [stream for stream in streams if stream.group in stats.led]
    states = [_state(stream, stats) for stream in streams]
    consumers, consumers_led = (sum(map(stats.consumer_count, item)) for item in (streams, led))
    wants_streams = bool(options.get("streams") or options.get("consumer"))
    detailed = wants_streams or bool(options.get("accounts") or options.get("account"))
    with_raft = bool(options.get("raft"))
    totals = replace(sum_reservations(streams), **_used_bytes(streams, stats))
    response = {
        **build_stats(accounts, totals, has_meta_group=bool(stats.meta)),
        "server_id": server_id,
        "now": rfc3339(now_ns),
        "config": build_config(node),
        "limits": build_limits(node.options),
        "streams": len(streams),
        **({"streams_leader": len(led)} if with_raft and led else {}),
        "consumers": consumers,
        **({"consumers_leader": consumers_led} if with_raft and consumers_led else {}),
        "messages": sum(state.get("messages", 0) for state in states),
        "bytes": sum(state.get("bytes", 0) for state in states),
        **({"meta_cluster": stats.meta} if stats.meta else {}),
    }
    if detailed:
        selected = [account for account in enabled if options.get("account", "") in ("", account.name)]
        offset = max(options.get("offset", 0), 0)
        page = selected[offset : offset + (options.get("limit", 0) or ACCOUNTS_PAGE)]
        details = [
            build_account_detail(account, stats, options, streams=wants_streams, now_ns=now_ns) for account in page
        ]
        if details:
            response["account_details"] = details
    return response | {"total": len(enabled)}


def build_account_detail(
    account: Account, stats: StreamStats, options: Mapping[str, Any], *, streams: bool, now_ns: int
) -> JsonObject:
    """Return one account's usage, with stream details if `streams` is true."""
    limits = account.limits
    memory, storage = (limits.max_memory_bytes, limits.max_file_bytes) if limits is not None else (0, 0)
    detail = {
        "name": account.name,
        "id": account.name,
        **_used_bytes(stats.local_streams(account), stats),
        "reserved_memory": memory if memory >= 0 else UNLIMITED,
        "reserved_storage": storage if storage >= 0 else UNLIMITED,
        "accounts": 0,
        "ha_assets": 0,
        "api": {"level": 0, "total": account.requests, "errors": account.errors},
    }
    selected = [
        stream
        for stream in stats.local_streams(account)
        if not options.get("stream_leader_only") or stream.group in stats.led
    ]
    if streams and selected:
        detail["stream_detail"] = [
            _build_stream_detail(stream, stats, options, now=rfc3339(now_ns)) for stream in selected
        ]
    return detail


def _build_stream_detail(stream: Stream, stats: StreamStats, options: Mapping[str, Any], *, now: str) -> JsonObject:
    with_config, cluster = bool(options.get("config")), stats.clusters.get(stream.group, {})
    detail = {
        "name": stream.name,
        "created": stream.created,
        "cluster": cluster,
        **({"config": render_config(stream.config)} if with_config else {}),
        "state": _state(stream, stats),
    }
    if backlogs := stats.streams[stream.group].dead_letters:
        detail["dead_letters"] = to_builtins(backlogs)
    consumers: dict[str, list[JsonObject]] = {"consumer_detail": [], "direct_consumer_detail": []}
    for view in sorted(stats.consumers.get(stream.group, ()), key=lambda view: view.name):
        consumer = Consumer(view.name, view.config, view.created)
        info = build_consumer_info(stream, consumer, view, now=now)
        if not with_config:
            del info["config"]
        consumers["direct_consumer_detail" if consumer.config.direct else "consumer_detail"].append(info)
    if not options.get("direct_consumer"):
        del consumers["direct_consumer_detail"]
    details = {name: infos for name, infos in consumers.items() if infos and options.get("consumer")}
    group_names = (
        _build_group_names(cluster, consumers["consumer_detail"])
        if options.get("raft") and "raft_group" in cluster
        else {}
    )
    return detail | details | dict(stats.sources.get(stream.group, {})) | group_names


def _build_group_names(cluster: Mapping[str, Any], consumers: Sequence[Mapping[str, Any]]) -> JsonObject:
    """Return the Raft group names of a stream and its consumers."""
    entries = [{"name": info["name"], "raft_group": info["cluster"].get("raft_group", "")} for info in consumers]
    return {"stream_raft_group": cluster["raft_group"], **({"consumer_raft_groups": entries} if entries else {})}
