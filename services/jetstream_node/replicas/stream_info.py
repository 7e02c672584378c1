"""Builds stream and consumer info for API responses."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.info import (
    ClusterContext,
    build_cluster_info,
    build_move_info,
    build_single_replica_info,
    format_group_name,
)
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.schema.config import count_consumer_replicas, encode_config
from natsfleet.jetstream_node.schema.info import Alternate, ClusterInfo, ConsumerInfo, Origins, StreamInfo
from natsfleet.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.shared.cluster.reply_hashes import find_client_cluster
from natsfleet.shared.engine.operations import GroupStatus, RaftStatus
from natsfleet.shared.engine.queries import ConsumerView, StreamState
from natsfleet.shared.wire.times import ZERO_TIME

EMPTY_STATE: Final = StreamState(
    messages=0, bytes=0, first_seq=0, first_ts=ZERO_TIME, last_seq=0, last_ts=ZERO_TIME, consumer_count=0
)


class InfoBuilder:
    """Builds info objects. `name` is this node's server name; `context` is None on a standalone node."""

    def __init__(
        self,
        store: WorkerClient,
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
        self.standalone_cluster: Final = ClusterInfo(leader=name)
        """What a standalone node reports in `STREAM.INFO` and `JSZ`."""
        self.context = context

    async def stream_info(
        self, stream: Stream, state: StreamState, *, now: str, versions: bool, status: RaftStatus | None = None
    ) -> StreamInfo:
        """Describe a stream that this node leads. Pass `status` to reuse the result of an earlier query."""
        config = encode_config(stream.config, versions=True) if versions else stream.encoded_config
        cluster, origins = await self.cluster_info(stream, status=status), await self.origins(stream)
        return StreamInfo(
            config=config,
            created=stream.created,
            state=state,
            domain=self._domain,
            cluster=cluster,
            mirror=origins.mirror,
            sources=origins.sources,
            ts=now,
        )

    async def consumer_info(
        self,
        stream: Stream,
        consumer: Consumer,
        view: ConsumerView,
        *,
        now: str,
        versions: bool = False,
        stream_cluster: ClusterInfo | None = None,
    ) -> ConsumerInfo:
        """Describe a consumer, with the state in the stream worker's `view`.

        For a list, pass the stream's `cluster_info`. Its replicated consumers differ from it only in the group's name.
        """
        replicas = count_consumer_replicas(consumer.config, stream.config)
        if replicas > 1 and stream_cluster is not None and stream_cluster.raft_group:
            name = format_group_name("C", stream.config, stream.group, replicas=replicas, consumer=consumer.name)
            cluster: ClusterInfo | None = replace(stream_cluster, raft_group=name, desired=None)
        else:
            cluster = await self.cluster_info(stream, consumer)
        return _build_consumer_info(stream, consumer, view, cluster, now=now, versions=versions)

    def single_replica_consumer_info(
        self, stream: Stream, consumer: Consumer, view: ConsumerView, *, now: str
    ) -> ConsumerInfo:
        """Like `consumer_info` with versions, for a consumer with one replica, which needs no status from Raft."""
        cluster = None if self.context is None else self._single_replica_info(self.context, stream.group)
        return _build_consumer_info(stream, consumer, view, cluster, now=now, versions=True)

    def _single_replica_info(self, context: ClusterContext, group: int) -> ClusterInfo:
        return build_single_replica_info(context, self._leaders.leader_of(group) or self._leaders.local_id)

    async def origins(self, stream: Stream) -> Origins:
        """Describe a stream's mirror or sources. Only the leader knows their lag, activity and connection errors."""
        return await self._source_links.build_info(stream)

    async def cluster_info(
        self, stream: Stream, consumer: Consumer | None = None, *, status: RaftStatus | None = None
    ) -> ClusterInfo | None:
        """Describe where a stream or consumer runs, or return None on a standalone node."""
        if self.context is None:
            return None
        group, replicas = stream.group, stream.config.num_replicas
        move = build_move_info(self.context, stream.assignment) if consumer is None else None
        if consumer is not None:
            replicas = count_consumer_replicas(consumer.config, stream.config)
        if replicas == 1:
            info = self._single_replica_info(self.context, group)
        else:
            kind, consumer_name = ("S", "") if consumer is None else ("C", consumer.name)
            name = format_group_name(kind, stream.config, group, replicas=replicas, consumer=consumer_name)
            if status is None:
                status = await self._store.operate(GroupStatus(group))
            info = build_cluster_info(self.context, status, group_name=name, since_ns=self._leaders.since_ns(group))
        return info if move is None else replace(info, desired=move)

    def alternates(self, account: Account, stream: Stream, *, reply: bytes) -> list[Alternate]:
        """List a stream and its mirrors, starting with those in the cluster of the client that has sent `reply`.

        The list is empty without mirrors, and on a standalone node.
        """
        mirrors = account.mirrors_of(stream.name)
        if self.context is None or not mirrors:
            return []
        alternates = [
            Alternate(name=each.name, domain=self._domain, cluster=self.context.locate(each.assignment.peers))
            for each in (stream, *mirrors)
        ]
        nearest = find_client_cluster(reply, {each.cluster for each in alternates}, local=self.context.cluster)
        return sorted(alternates, key=lambda each: each.cluster != nearest)

    def is_offline(self, stream: Stream) -> bool:
        """Return whether all hosts of a stream are offline."""
        return self.context is not None and not any(map(self.context.is_online, stream.assignment.hosts))


def _build_consumer_info(
    stream: Stream, consumer: Consumer, view: ConsumerView, cluster: ClusterInfo | None, *, now: str, versions: bool
) -> ConsumerInfo:
    return ConsumerInfo(
        stream_name=stream.name,
        name=consumer.name,
        created=consumer.created,
        cluster=cluster,
        config=encode_config(consumer.config, versions=versions),
        delivered=view.delivered,
        ack_floor=view.ack_floor,
        num_ack_pending=view.num_ack_pending,
        num_redelivered=view.num_redelivered,
        num_waiting=view.num_waiting,
        num_pending=view.num_pending,
        push_bound=view.push_bound,
        paused=view.paused,
        pause_remaining=view.pause_remaining,
        dead_letters=view.dead_letters,
        ts=now,
        priority_groups=view.priority_groups,
        reset_seq=view.reset_seq,
    )
