"""Collects the state of this node's streams and Raft groups for the monitoring responses."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from msgspec import Raw
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.info import (
    build_meta_info,
    format_group_name,
    format_stream_group_name,
)
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.monitoring import jsz, raftz
from natsfleet.jetstream_node.monitoring.consumer_pages import for_each_consumer, split_groups
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.schema.decoding import decode_consumer_config
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import (
    META,
    Counters,
    DiskWaits,
    GroupStatus,
    GroupStatuses,
    LocalUsage,
    RaftStatus,
    TierStatuses,
)
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.system.jetstream_status import (
    ApiBacklog,
    DiskWaitStats,
    JszOptions,
    MetaClusterInfo,
    RaftzOptions,
)
from natsfleet.shared.wire.json_text import encode_json


class StatsCollector:
    """Queries the stream worker."""

    def __init__(
        self,
        accounts: Mapping[int, Account],
        store: WorkerClient,
        info_builder: InfoBuilder,
        leaders: LeaderTracker,
        machine: MetaStateMachine,
        *,
        backlog: Callable[[], ApiBacklog],
    ) -> None:
        self._backlog = backlog
        self._accounts = accounts
        self._store = store
        self._info_builder = info_builder
        self.context = info_builder.context
        """The cluster's names, or None on a standalone node."""
        self._leaders = leaders
        self._machine = machine
        self._reservations = jsz.ReplicaTotals()
        self._reservations_index = 0
        self._reservations_accounts: list[Account] = []
        """The meta index and the enabled accounts for which `_reservations` was computed."""

    async def groups(self, options: RaftzOptions) -> dict[str, dict[str, Raw]]:
        """Return the `RAFTZ` response: one account's replicated groups on this node, by account and name."""
        if (context := self.context) is None:
            return {}
        account_name, local_id = options.account or context.system_account, self._leaders.local_id
        names = {META: raftz.META_NAME} if account_name == context.system_account else {}

        def add_names(streams: Sequence[Stream]) -> None:
            for stream in streams:
                if local_id in (hosts := stream.assignment.hosts) and len(hosts) > 1:
                    names[stream.group] = format_stream_group_name(stream.config, stream.group)

        for account in [account for account in self._accounts.values() if account.name == account_name]:
            await for_each_batch(list(account.streams.values()), add_names)
        wanted = sorted((group for group, name in names.items() if options.group in ("", name)), key=names.__getitem__)
        infos: dict[str, Raw] = {}
        for batch in split_groups(dict.fromkeys(wanted, 0)):  # no consumers are read
            statuses = await self._store.operate(GroupStatuses(batch))
            for group in filter(statuses.__contains__, batch):
                since_ns = self._leaders.since_ns(group)
                info = raftz.describe_group(context, statuses[group], since_ns=since_ns, local_id=local_id)
                infos[names[group]] = Raw(encode_json(info))
        return {account_name: infos} if infos else {}

    async def totals(self) -> jsz.ReplicaTotals:
        """Return the totals of the enabled accounts. Streams are visited only after a change of the assignments."""
        usage = await self._store.poll(LocalUsage())
        enabled = [account for account in self._accounts.values() if account.limits is not None]
        if (self._reservations_index, self._reservations_accounts) != (index := self._machine.applied, enabled):
            reservations, local_id = jsz.ReplicaTotals(), self._leaders.local_id

            def add_streams(streams: Sequence[Stream]) -> None:
                for stream in streams:
                    if local_id in stream.assignment.hosts:
                        reservations.add_assignment(stream)

            await for_each_batch([stream for account in enabled for stream in account.streams.values()], add_streams)
            self._reservations, self._reservations_index, self._reservations_accounts = reservations, index, enabled
        used = [usage[account.number] for account in enabled if account.number in usage]
        return replace(
            self._reservations, memory=sum(each.memory for each in used), storage=sum(each.file for each in used)
        )

    async def disk_waits(self) -> DiskWaitStats:
        waits = await self._store.poll(DiskWaits())
        return DiskWaitStats(waits.waiters, waits.waits, waits.wait_ns, waits.longest_ns)

    async def stats(self, options: JszOptions, *, now: str) -> jsz.StreamStats:
        """Collect the state of the local streams, with details if `options` asks for streams."""
        counts = await self._store.operate(Counters())
        tiered = await self._store.operate(TierStatuses())
        by_account = defaultdict[int, jsz.AccountReplicas](jsz.AccountReplicas)
        described: dict[int, Stream] = {}
        owners: dict[int, jsz.AccountReplicas] = {}
        consumer_counts: dict[int, int] = {}

        def add_streams(streams: Sequence[tuple[Account, Stream]]) -> None:
            for account, stream in streams:
                if (count := counts.get(group := stream.group)) is None:
                    continue
                is_led = self._leaders.is_leader(group)
                local_bytes = tiered[group].local_bytes if group in tiered else count.bytes
                by_account[account.number].add(stream, count, local_bytes=local_bytes, is_led=is_led)
                if (
                    options.streams
                    and options.account in ("", account.name)
                    and (is_led or not options.stream_leader_only)
                ):
                    described[group], owners[group] = stream, by_account[account.number]
                    consumer_counts[group] = count.consumer_count if options.consumer else 0

        accounts = self._accounts.values()
        await for_each_batch(
            [(account, stream) for account in accounts for stream in account.streams.values()], add_streams
        )
        for batch in split_groups(consumer_counts):
            details = await self._describe({group: described[group] for group in batch}, options, now=now)
            for group, detail in details.items():
                owners[group].details.append(detail)
        return jsz.StreamStats(by_account=by_account, meta=await self.meta())

    async def _describe(self, streams: Mapping[int, Stream], options: JszOptions, *, now: str) -> dict[int, Raw]:
        """Return the encoded details of a batch of streams, without those that have been deleted meanwhile."""
        builder = self._info_builder
        views = await self._store.query_each(dict.fromkeys(streams, queries.InfoRequest(at_once=True)))
        replicated = [group for group in views if streams[group].config.num_replicas > 1]
        statuses = await self._store.operate(GroupStatuses(replicated)) if replicated else {}
        details: dict[int, jsz.StreamDetail] = {}
        for group, view in views.items():
            with suppress(ApiError):  # deleted concurrently
                details[group] = await self._describe_stream(streams[group], view, statuses.get(group), options)

        async def add_consumer(group: int, definition: queries.ConsumerDefinition, state: queries.ConsumerView) -> None:
            stream, detail = streams[group], details[group]
            # Only a stream's leader has its consumers in the registry.
            consumer = Consumer(definition.name, decode_consumer_config(definition.config), definition.created)
            if consumer.config.direct and not options.direct_consumer:
                return
            with suppress(ApiError):  # the stream was deleted concurrently
                info = await builder.consumer_info(stream, consumer, state, now=now, stream_cluster=detail.cluster)
                encoded = Raw(encode_json(info if options.config else replace(info, config=None)))
                (detail.direct_consumer_detail if consumer.config.direct else detail.consumer_detail).append(encoded)
                if detail.stream_raft_group and info.cluster and not consumer.config.direct:
                    name = info.cluster.raft_group or format_group_name(
                        "C", stream.config, group, replicas=1, consumer=info.name
                    )
                    detail.consumer_raft_groups.append(jsz.ConsumerGroup(info.name, name))

        if options.consumer:
            await for_each_consumer(self._store, details, add_consumer)
        return {group: Raw(encode_json(detail)) for group, detail in details.items()}

    async def _describe_stream(
        self, stream: Stream, view: queries.StreamView, status: RaftStatus | None, options: JszOptions
    ) -> jsz.StreamDetail:
        builder = self._info_builder
        cluster, origins = await builder.cluster_info(stream, status=status), await builder.origins(stream)
        return jsz.StreamDetail(
            name=stream.name,
            created=stream.created,
            cluster=cluster or builder.standalone_cluster,
            config=stream.encoded_config if options.config else None,
            state=view.state,
            dead_letters=view.dead_letters,
            mirror=origins.mirror,
            sources=origins.sources,
            # Info about a single replica names no group, but this page does.
            stream_raft_group=format_stream_group_name(stream.config, stream.group)
            if options.raft and self.context
            else "",
        )

    async def has_consumer(self, account_name: str, stream_name: str, name: str) -> bool:
        """Return whether this node's replica of a stream has a consumer. A node without a replica has none."""
        assignment = self._machine.assignments.get((account_name, stream_name))
        if assignment is not None:
            with suppress(ApiError):
                await self._store.query(assignment.group, queries.Consumer(name))
                return True
        return False

    async def meta(self, *, is_periodic: bool = False) -> MetaClusterInfo | None:
        """Describe the meta group, or return None if this node is standalone or not a member yet."""
        if (context := self.context) is not None:
            with suppress(ApiError):
                status = await (self._store.poll if is_periodic else self._store.operate)(GroupStatus(META))
                return build_meta_info(context, status, nodes=self._machine.nodes, backlog=self._backlog())
        return None
