"""Builds the response to `STREAMZ`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from heapq import nlargest
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.monitoring.findings import list_sources
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.schema.config import encode_config
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Registry, Stream
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import Counters
from natsfleet.shared.process.batches import PAGE_SIZE, for_each_batch
from natsfleet.shared.subjects.tokens import overlap
from natsfleet.shared.system.reports import ConsumerStatus
from natsfleet.shared.system.stream_lists import (
    ConsumerRow,
    StreamDetail,
    StreamRow,
    Streamz,
    StreamzOptions,
    WaitingLetters,
    first_streams,
)


class StreamLister:
    """Describes the streams that this node leads, and its share of those without a leader."""

    def __init__(
        self,
        store: WorkerClient,
        registry: Registry,
        nodes: Membership,
        leaders: LeaderTracker,
        info_builder: InfoBuilder,
    ) -> None:
        self._store = store
        self._registry = registry
        self._nodes = nodes
        self._leaders = leaders
        self._info_builder = info_builder

    async def report(self, options: StreamzOptions) -> Streamz:
        """Return the list, or the one stream, that `options` asks for."""
        if not options.stream:
            return await self._list(options)
        account = self._registry.find_account(options.account)
        if account is not None and (stream := account.streams.get(options.stream)):
            with suppress(ApiError):  # deleted concurrently, or not open yet
                return await self._describe(stream, options)
        return Streamz()

    async def _list(self, options: StreamzOptions) -> Streamz:
        counts = await self._store.operate(Counters())
        online, local_id = sorted(node.node_id for node in self._nodes.online_nodes()), self._leaders.local_id
        rows = list[StreamRow]()

        def add_rows(streams: Sequence[tuple[Account, Stream]]) -> None:
            for account, stream in streams:
                group, config, leader = stream.group, stream.config, self._leaders.leader_of(stream.group)
                is_listed = group in counts if options.hosted else leader in (0, local_id)
                is_deleted = group not in self._registry.by_group  # since an earlier batch
                if is_deleted or not is_listed or not _is_selected(account.name, stream, options):
                    continue
                if leader and (count := counts.get(group)):
                    figures = count.messages, count.bytes, count.consumer_count, config.max_bytes
                    place = self._nodes.name_of(leader), config.num_replicas, config.storage
                    rows.append(StreamRow(account.name, config.name, *place, *figures))
                # Only a host knows whether the stream has a leader.
                elif (
                    next((node for node in online if node in stream.assignment.hosts), *online[:1] or [local_id])
                    == local_id
                ):
                    rows.append(StreamRow(account.name, config.name, "", config.num_replicas, config.storage))

        await for_each_batch(list(self._registry.by_group.values()), add_rows)
        return Streamz(first_streams(rows, options.stream_order, options.limit), len(rows))

    async def _describe(self, stream: Stream, options: StreamzOptions) -> Streamz:
        config = stream.config
        row = StreamRow(options.account, stream.name, "", config.num_replicas, config.storage)
        detail = StreamDetail(
            config=stream.encoded_config, subjects=list(config.subjects or ()), created=stream.created
        )
        if not self._leaders.is_leader(stream.group):
            return Streamz([row], 1, detail)
        view = await self._store.query(stream.group, queries.InfoRequest(at_once=True))
        state, consumers = view.state, _select(stream, options)
        leader = self._nodes.name_of(self._leaders.local_id)
        row = replace(row, leader=leader, messages=state.messages, bytes=state.bytes, consumers=state.consumer_count)
        detail = replace(
            detail,
            first_seq=state.first_seq,
            last_seq=state.last_seq,
            last_time=state.last_ts if state.messages else "",
            sources=list_sources(await self._info_builder.origins(stream)),
            dead_letters=msgspec.convert(view.dead_letters, list[WaitingLetters], from_attributes=True),
            consumers=await self._page(stream, consumers, options),
            consumers_found=len(consumers),
        )
        return Streamz([row], 1, detail)

    async def _page(self, stream: Stream, consumers: dict[str, Consumer], options: StreamzOptions) -> list[ConsumerRow]:
        page, names = slice(options.offset, options.offset + options.limit), sorted(consumers)
        if options.consumer_order == "name":
            views = await self._store.query(stream.group, queries.Consumers(names[page], at_once=True))
        else:
            views = []
            for start in range(0, len(names), PAGE_SIZE):
                query = queries.Consumers(names[start : start + PAGE_SIZE], at_once=True)
                views += await self._store.query(stream.group, query)
                views = nlargest(page.stop, views, key=attrgetter(options.consumer_order))
            views = views[page]
        return [
            ConsumerRow(
                status=msgspec.convert(view, ConsumerStatus, from_attributes=True),
                description=consumers[view.name].config.description,
                created=consumers[view.name].created,
                is_paused=view.paused,
                delivered_seq=view.delivered.stream_seq,
                ack_floor_seq=view.ack_floor.stream_seq,
                config=encode_config(consumers[view.name].config) if options.consumer else None,
                deliveries=view.delivered.consumer_seq,
            )
            for view in views
        ]


def _is_selected(account: str, stream: Stream, options: StreamzOptions) -> bool:
    name, subjects = stream.config.name, stream.config.subjects or ()
    if options.account not in ("", account) or (options.buckets and not _is_bucket(stream)):
        return False
    if options.subject and not any(overlap(options.subject, each) for each in subjects):
        return False
    if not options.search or account in options.search_accounts:
        return True
    if any(overlap(options.search, each) for each in subjects):
        return True
    return options.search.casefold() in " ".join((account, name, *subjects)).casefold()


def _is_bucket(stream: Stream) -> bool:
    from natsfleet.shared.wire.buckets import classify_stream  # Lazy import: only the console asks for buckets.

    config = stream.config
    sources = [config.mirror] if config.mirror else config.sources or []
    origins = [source.name for source in sources]
    return classify_stream(config.name, subjects=config.subjects or (), origins=origins) != "stream"


def _reads(consumer: Consumer, subject: str) -> bool:
    filters = consumer.config.filter_subjects or [consumer.config.filter_subject or ">"]
    return any(overlap(subject, each) for each in filters)


def _select(stream: Stream, options: StreamzOptions) -> dict[str, Consumer]:
    search = options.search.casefold()
    return {
        name: consumer
        for name in ([options.consumer] if options.consumer else stream.consumers)
        if (consumer := stream.consumers.get(name)) is not None
        and not consumer.config.direct
        and (not options.subject or _reads(consumer, options.subject))
        and (not search or search in f"{name} {consumer.config.description}".casefold())
    }
