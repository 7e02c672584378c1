"""Collects the state of this node's streams and Raft groups for the monitoring responses."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from services.jetstream_node.cluster.info import ClusterContext, build_meta_info, format_stream_group_name
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.monitoring import jsz, raftz
from services.jetstream_node.replicas.stream_info import InfoBuilder
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage import queries
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.storage.summaries import fetch_local_usage
from services.jetstream_node.streams.registry import Account, Consumer, Stream
from services.shared.engine.operations import Counters
from services.shared.engine.streams import META


class StatsCollector:
    """Queries the stream worker. `name` is this node's server name."""

    def __init__(
        self,
        accounts: Mapping[int, Account],
        store: StreamStore,
        info_builder: InfoBuilder,
        leaders: LeaderTracker,
        machine: MetaStateMachine,
        name: str,
    ) -> None:
        self._accounts = accounts
        self._store = store
        self._info_builder = info_builder
        self._leaders = leaders
        self._machine = machine
        self._name = name
        self._reservations = jsz.ReplicaTotals()
        self._reservations_index = 0
        self._reservations_accounts: list[Account] = []
        """The meta index and the enabled accounts for which `_reservations` was computed."""

    @property
    def context(self) -> ClusterContext | None:
        """The cluster's names, or None on a standalone node."""
        return self._info_builder.context

    async def groups(self) -> list[raftz.Group]:
        """Return the meta group and the replicated stream groups on this node."""
        context = self._info_builder.context
        if context is None:
            return []
        names = {META: (context.system_account, raftz.META_NAME)}
        for account in self._accounts.values():
            for stream in account.streams.values():
                if self._leaders.local_id in stream.assignment.hosts and len(stream.assignment.hosts) > 1:
                    names[stream.group] = account.name, format_stream_group_name(stream.config, stream.group)
        groups = []
        for group, (account_name, name) in names.items():
            with suppress(ApiError):  # deleted concurrently, or not open yet
                view = await self._store.raft_status(group)
                since_ns = self._leaders.since_ns(group)
                groups.append(raftz.Group(account=account_name, name=name, status=view, since_ns=since_ns))
        return groups

    async def totals(self) -> jsz.ReplicaTotals:
        """Return the totals of the enabled accounts. Streams are visited only after a change of the assignments."""
        usage = await fetch_local_usage(self._store)
        enabled = [account for account in self._accounts.values() if account.limits is not None]
        if (self._reservations_index, self._reservations_accounts) != (self._machine.applied, enabled):
            self._reservations_index, self._reservations_accounts = self._machine.applied, enabled
            streams = (stream for account in enabled for stream in account.streams.values())
            local_id = self._leaders.local_id
            self._reservations = jsz.sum_reservations(each for each in streams if local_id in each.assignment.hosts)
        used = [usage[account.number] for account in enabled if account.number in usage]
        return replace(
            self._reservations, memory=sum(each.memory for each in used), storage=sum(each.file for each in used)
        )

    async def stats(self, *, details: bool = False, consumers: bool = False) -> jsz.StreamStats:
        """Collect the state of the local streams. With `details`, include cluster and source info."""
        streams, consumer_views, clusters, sources = {}, {}, {}, {}
        standalone_info = {"leader": self._name}
        if not details and not consumers:
            streams = {
                int(group): queries.StreamView(info["state"])
                for group, info in (await self._store.operate(Counters())).items()
            }
        for account in self._accounts.values() if details or consumers else ():
            for stream in list(account.streams.values()):
                if self._leaders.local_id not in stream.assignment.hosts:
                    continue
                try:
                    streams[stream.group] = await self._store.query(stream.group, queries.Info())
                    clusters[stream.group] = (await self._info_builder.cluster_info(stream)).get(
                        "cluster", standalone_info
                    )
                    sources[stream.group] = await self._info_builder.source_info(stream)
                    if consumers:
                        consumer_views[stream.group] = await self._consumers(stream)
                except ApiError:
                    continue  # deleted concurrently
        return jsz.StreamStats(
            streams=streams,
            consumers=consumer_views,
            clusters=clusters,
            sources=sources,
            meta=await self.meta(),
            led={group for group in streams if self._leaders.is_leader(group)},
        )

    async def _consumers(self, stream: Stream) -> list[queries.ConsumerView]:
        """Return the state and cluster info of a stream's consumers."""
        views = []
        for view in (await self._store.query(stream.group, queries.Consumers())).consumers:
            consumer = Consumer(view.name, view.config, view.created)
            views.append(replace(view, **await self._info_builder.cluster_info(stream, consumer)))
        return views

    async def meta(self) -> Mapping[str, Any]:
        """Return the meta group info. Empty on a standalone node."""
        context = self._info_builder.context
        if context is None:
            return {}
        try:
            return build_meta_info(context, await self._store.raft_status(META), nodes=self._machine.nodes)
        except ApiError:
            return {}  # not a member yet
