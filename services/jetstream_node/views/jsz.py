"""The figures of streams: all together, by account, one by one (reference: operations 6.11, 6.12)."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.api.request import consumer_info
from services.jetstream_node.configs import API_LEVEL
from services.jetstream_node.consumers.config import consumer_config, shown_consumer
from services.jetstream_node.streams.config import shown_stream
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.wire.times import rfc3339

MEMBERS: Final = {
    "account": "string", "accounts": "bool", "streams": "bool", "consumer": "bool", "direct_consumer": "bool",
    "config": "bool", "leader_only": "bool", "stream_leader_only": "bool", "offset": "int", "limit": "int",
    "raft": "bool",
}  # fmt: skip
"""The options of a request, with their types."""
ACCOUNTS_PAGE: Final = 1024
USUAL_INTERVAL_NS: Final = 120_000_000_000
"""Shown where everything is synced before it is acknowledged."""
UNLIMITED: Final = (1 << 64) - 1


class Standing(Struct, frozen=True, kw_only=True):
    """What does not change while the role runs. `store_dir` is where everything is."""

    server_id: str
    leader: str
    settings: JetStreamOptions
    store_dir: str
    memory_bytes: int
    file_bytes: int


class Figures(Struct, frozen=True, kw_only=True):
    """What the streams of this node say of themselves, by group.

    `streams` are their `info`, `consumers` what is said of these where they are wanted, `clusters` who has a stream,
    `copies` what it copies, and `led` those that this node leads. `meta` is who belongs to the group of all nodes,
    empty where there is one.
    """

    streams: Mapping[int, Mapping[str, Any]]
    consumers: Mapping[int, Sequence[Mapping[str, Any]]]
    clusters: Mapping[int, Mapping[str, Any]]
    copies: Mapping[int, Mapping[str, Any]]
    led: Collection[int]
    meta: Mapping[str, Any]

    def of(self, account: Account) -> list[Stream]:
        """The streams of an account that this node has."""
        return [stream for stream in account.streams.values() if stream.group in self.streams]

    def consumers_of(self, stream: Stream) -> int:
        """How many consumers a stream has."""
        count: int = self.streams[stream.group]["state"]["consumer_count"]
        return count


def config(standing: Standing) -> dict[str, Any]:
    """What the node has for streams."""
    settings = standing.settings
    always = {} if settings.sync_interval_ns else {"sync_always": True}
    return {
        "max_memory": standing.memory_bytes,
        "max_storage": standing.file_bytes,
        "store_dir": standing.store_dir,
        "sync_interval": settings.sync_interval_ns or USUAL_INTERVAL_NS,
        **always,
        **({"domain": settings.domain} if settings.domain else {}),
        **({"compress_ok": True} if settings.max_memory_bytes > 0 and settings.max_file_bytes > 0 else {}),
        **({"unique_tag": settings.unique_tag} if settings.unique_tag else {}),
        **({"strict": True} if settings.strict else {}),
    }


def limits(settings: JetStreamOptions) -> dict[str, Any]:
    """The limits that hold for all streams, as far as there are any."""
    named = {
        "max_request_batch": settings.limits.max_request_batch,
        "max_ack_pending": settings.limits.max_ack_pending,
        "max_duplicate_window": settings.limits.duplicate_window_ns,
        "default_max_consumers": settings.limits.default_max_consumers,
    }
    return {name: value for name, value in named.items() if value}


def stats(accounts: Collection[Account], figures: Figures) -> dict[str, Any]:
    """What all streams together take."""
    having = [account for account in accounts if account.limits is not None]
    return {
        **_used([stream for account in having for stream in figures.of(account)], figures),
        "reserved_memory": _reserved(having, figures, "memory"),
        "reserved_storage": _reserved(having, figures, "file"),
        "accounts": len(having),
        "ha_assets": _replicated(having, figures),
        "api": {
            "level": API_LEVEL,
            "total": sum(account.requests for account in having),
            "errors": sum(account.errors for account in having),
        },
    }


def _reserved(accounts: Collection[Account], figures: Figures, storage: str) -> int:
    """Bytes that streams of this kind of storage may take on this node, where they say so."""
    configs = [stream.config for account in accounts for stream in figures.of(account)]
    return sum(max(config["max_bytes"], 0) for config in configs if config["storage"] == storage)


def _replicated(accounts: Collection[Account], figures: Figures) -> int:
    """How many groups of several nodes this one belongs to, that of all nodes included."""
    streams = [stream for account in accounts for stream in figures.of(account) if len(stream.row.hosts) > 1]
    return len(streams) + bool(figures.meta)


def _used(streams: Collection[Stream], figures: Figures) -> dict[str, int]:
    used = {"memory": 0, "file": 0}
    for stream in streams:
        used[stream.config["storage"]] += _state(stream, figures).get("bytes", 0)
    return {"memory": used["memory"], "storage": used["file"]}


def _state(stream: Stream, figures: Figures) -> Mapping[str, Any]:
    state: Mapping[str, Any] = figures.streams.get(stream.group, {}).get("state", {})
    return state


def jsz(
    standing: Standing, accounts: Collection[Account], figures: Figures, options: Mapping[str, Any], *, now_ns: int
) -> dict[str, Any]:
    """The whole answer, with as much detail as `options` ask for."""
    having = sorted((account for account in accounts if account.limits is not None), key=lambda each: each.name)
    streams = [stream for account in having for stream in figures.of(account)]
    led = [stream for stream in streams if stream.group in figures.led]
    states = [_state(stream, figures) for stream in streams]
    consumers, consumers_led = (sum(map(figures.consumers_of, each)) for each in (streams, led))
    wants_streams = bool(options.get("streams") or options.get("consumer"))
    detailed = wants_streams or bool(options.get("accounts") or options.get("account"))
    grouped = bool(options.get("raft"))
    answer = {
        **stats(accounts, figures),
        "server_id": standing.server_id,
        "now": rfc3339(now_ns),
        "config": config(standing),
        "limits": limits(standing.settings),
        "streams": len(streams),
        **({"streams_leader": len(led)} if grouped and led else {}),
        "consumers": consumers,
        **({"consumers_leader": consumers_led} if grouped and consumers_led else {}),
        "messages": sum(state.get("messages", 0) for state in states),
        "bytes": sum(state.get("bytes", 0) for state in states),
        **({"meta_cluster": figures.meta} if figures.meta else {}),
    }
    if detailed:
        wanted = [account for account in having if options.get("account", "") in ("", account.name)]
        at = max(options.get("offset", 0), 0)
        page = wanted[at : at + (options.get("limit", 0) or ACCOUNTS_PAGE)]
        details = [of_account(account, figures, options, streams=wants_streams, now_ns=now_ns) for account in page]
        if details:
            answer["account_details"] = details
    return answer | {"total": len(having)}


def of_account(
    account: Account, figures: Figures, options: Mapping[str, Any], *, streams: bool, now_ns: int
) -> dict[str, Any]:
    """What one account has, with its `streams` or without."""
    limits_ = account.limits
    memory, storage = (limits_.max_memory_bytes, limits_.max_file_bytes) if limits_ is not None else (0, 0)
    shown = {
        "name": account.name,
        "id": account.name,
        **_used(figures.of(account), figures),
        "reserved_memory": memory if memory >= 0 else UNLIMITED,
        "reserved_storage": storage if storage >= 0 else UNLIMITED,
        "accounts": 0,
        "ha_assets": 0,
        "api": {"level": 0, "total": account.requests, "errors": account.errors},
    }
    own = [
        stream for stream in figures.of(account) if not options.get("stream_leader_only") or stream.group in figures.led
    ]
    if streams and own:
        shown["stream_detail"] = [_stream(stream, figures, options, now=rfc3339(now_ns)) for stream in own]
    return shown


def _stream(stream: Stream, figures: Figures, options: Mapping[str, Any], *, now: str) -> dict[str, Any]:
    configured, cluster = bool(options.get("config")), figures.clusters.get(stream.group, {})
    shown = {
        "name": stream.name,
        "created": stream.created,
        "cluster": cluster,
        **({"config": shown_stream(stream.config)} if configured else {}),
        "state": _state(stream, figures),
    }
    consumers: dict[str, list[dict[str, Any]]] = {"consumer_detail": [], "direct_consumer_detail": []}
    for view in sorted(figures.consumers.get(stream.group, ()), key=lambda view: str(view["name"])):
        consumer = Consumer(view["name"], consumer_config(view["config"]), view["created"])
        info = consumer_info(stream, consumer, dict(view), shown_consumer(consumer.config), now=now)
        if not configured:
            del info["config"]
        consumers["direct_consumer_detail" if consumer.config["direct"] else "consumer_detail"].append(info)
    if not options.get("direct_consumer"):
        del consumers["direct_consumer_detail"]
    details = {name: infos for name, infos in consumers.items() if infos and options.get("consumer")}
    grouped = _groups(cluster, consumers["consumer_detail"]) if options.get("raft") and "raft_group" in cluster else {}
    return shown | details | dict(figures.copies.get(stream.group, {})) | grouped


def _groups(cluster: Mapping[str, Any], consumers: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """What the groups of a stream and of its consumers are called."""
    named = [{"name": info["name"], "raft_group": info["cluster"].get("raft_group", "")} for info in consumers]
    return {"stream_raft_group": cluster["raft_group"], **({"consumer_raft_groups": named} if named else {})}
