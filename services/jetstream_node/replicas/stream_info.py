"""Builds stream and consumer info for API responses."""

from __future__ import annotations

from typing import Final

from msgspec import Raw

from services.jetstream_node.cluster.info import (
    ClusterContext,
    build_cluster_info,
    build_move_info,
    build_offline_info,
    build_single_replica_info,
    count_consumer_replicas,
    format_group_name,
)
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.schema.config import render_config
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from services.jetstream_node.storage import queries
from services.jetstream_node.storage.queries import RaftStatus, StreamView
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.registry import Account, Consumer, Stream
from services.shared.wire.times import ZERO_TIME

_EMPTY_STATE: Final = {
    "messages": 0,
    "bytes": 0,
    "first_seq": 0,
    "first_ts": ZERO_TIME,
    "last_seq": 0,
    "last_ts": ZERO_TIME,
    "consumer_count": 0,
}


class InfoBuilder:
    """Builds info objects. `name` is this node's server name; `context` is None on a standalone node."""

    __slots__ = ("_domain", "_leaders", "_name", "_source_links", "_store", "context")

    def __init__(
        self,
        store: StreamStore,
        source_links: SourceLinks,
        leaders: LeaderTracker,
        *,
        domain: str,
        name: str,
        context: ClusterContext | None,
    ) -> None:
        self._store = store
        self._source_links = source_links
        self._leaders = leaders
        self._domain = domain
        self._name = name
        self.context = context

    async def stream_info(
        self, stream: Stream, *, now: str, versions: bool, view: StreamView | None = None
    ) -> JsonObject:
        """Return stream info. Pass `view` to reuse the result of an earlier query."""
        state = view.state if view else (await self._store.query(stream.group, queries.Info())).state
        return await self._assemble(stream, render_config(stream.config, versions=versions), state, None, now=now)

    async def list_entry(self, stream: Stream, state: Raw, status: RaftStatus | None, *, now: str) -> JsonObject:
        """Return the `STREAM.LIST` entry of a stream that this node leads. Its large fields are already encoded."""
        return await self._assemble(stream, stream.encoded_config, state, status, now=now)

    async def _assemble(
        self, stream: Stream, config: JsonObject | Raw, state: JsonObject | Raw, status: RaftStatus | None, *, now: str
    ) -> JsonObject:
        info: JsonObject = {"config": config, "created": stream.created, "state": state}
        if self._domain:
            info["domain"] = self._domain
        if self.context is not None:
            info |= await self.cluster_info(stream, status=status)
        if stream.config.mirror is not None or stream.config.sources:
            info |= await self.source_info(stream)
        info["ts"] = now
        return info

    async def source_info(self, stream: Stream) -> JsonObject:
        """Return the `mirror` or `sources` field. Empty unless this node leads the stream."""
        return await self._source_links.build_info(stream)

    async def cluster_info(
        self, stream: Stream, consumer: Consumer | None = None, *, status: RaftStatus | None = None
    ) -> JsonObject:
        """Return the `cluster` field of a stream or consumer. Empty on a standalone node."""
        if self.context is None:
            return {}
        group, replicas = stream.group, stream.config.num_replicas
        move_info = build_move_info(self.context, stream.assignment) if consumer is None else {}
        if consumer is not None:
            replicas = count_consumer_replicas(consumer.config, stream.config)
        if replicas == 1:
            leader = self._leaders.leader_of(group) or self._leaders.local_id
            return {"cluster": build_single_replica_info(self.context, leader) | move_info}
        kind, consumer_name = ("S", "") if consumer is None else ("C", consumer.name)
        name = format_group_name(kind, stream.config, group, replicas=replicas, consumer=consumer_name)
        view = status or await self._store.raft_status(group)
        info = build_cluster_info(self.context, view, group_name=name, since_ns=self._leaders.since_ns(group))
        return {"cluster": info | move_info}

    def alternates(self, account: Account, stream: Stream) -> JsonObject:
        """Return the `alternates` field, which lists a stream and its mirrors.

        Empty without mirrors or on a standalone node.
        """
        mirrors = account.mirrors_of(stream.name)
        if self.context is None or not mirrors:
            return {}
        domain, locate = {"domain": self._domain} if self._domain else {}, self.context.locate
        return {
            "alternates": [
                {"name": one.name, **domain, "cluster": locate(one.assignment.peers)} for one in (stream, *mirrors)
            ]
        }

    def offline_info(self, stream: Stream, *, now: str) -> JsonObject:
        """Return the `STREAM.LIST` entry of a stream whose leader did not respond."""
        cluster = {} if self.context is None else {"cluster": build_offline_info(self.context, stream.assignment.peers)}
        return {
            "config": render_config(stream.config),
            "created": stream.created,
            "state": _EMPTY_STATE,
            **cluster,
            "ts": now,
        }

    def standalone_cluster_info(self) -> JsonObject:
        """Return the `cluster` field that a standalone node reports. Empty in a cluster."""
        return {"cluster": {"leader": self._name}} if self.context is None else {}
