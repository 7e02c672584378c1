"""Finds the messages that the mirrors and sources of another domain lack from this node's streams.

A stream whose metadata names its copy knows what that has stored. Any other knows only what it has delivered.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Consumer, Registry, Stream
from natsfleet.shared.engine import queries
from natsfleet.shared.process.batches import PAGE_SIZE, for_each_batch
from natsfleet.shared.system.reports import StreamName, UnsentMessages
from natsfleet.shared.wire.jetstream_values import COPY_KEY
from natsfleet.shared.wire.times import SECOND_NS, parse_rfc3339_ns

IN_FLIGHT_S: Final = 1.0
"""Younger messages are on their way, and are no backlog."""
UNCONFIRMED_S: Final = 3.0
"""The same for a copy, which is asked for a confirmation two seconds after a delivery."""
FILTERS_MAX: Final = 16
"""Each filter takes a query. A consumer with more is treated as if it had none."""


class _Position(NamedTuple):
    """A reader has got the messages up to `seq`. `pending` is None once its consumer is gone."""

    seq: int
    filters: Sequence[str]
    pending: int | None


def _is_remote_reader(config: ConsumerConfig, domain: str) -> bool:
    metadata = config.metadata or {}
    is_reader = config.direct or config.sourcing or config.ack_policy == "flow_control"
    return is_reader and (metadata.get("_nats.src.domain") or metadata.get("_nats.mirror.domain", "")) != domain


def _find_position(config: ConsumerConfig, view: queries.ConsumerView, *, last_seq: int) -> _Position:
    filters = config.filter_subjects or (config.filter_subject or ">",)
    pending = view.num_pending + view.num_ack_pending
    seq = (view.ack_floor if view.num_ack_pending else view.delivered).stream_seq
    return _Position(
        seq if pending else max(seq, last_seq), filters if len(filters) <= FILTERS_MAX else (">",), pending
    )


def _is_confirmation_current(copy: queries.CopyView, readers: Sequence[queries.ConsumerView]) -> bool:
    """A copy that does not read, or that reads what it has confirmed, may have been deleted or restored since."""
    if copy.confirmed_seq is None:
        return False
    for reader in readers:
        has_reached_it = reader.delivered.stream_seq >= copy.confirmed_seq or reader.num_pending == 0
        if reader.push_bound and has_reached_it:
            return True
    return False


class UnsentFinder:
    """Remembers how far each stream was read, because a reader's consumer expires soon after the reader has stopped."""

    def __init__(self, store: WorkerClient, registry: Registry, leaders: LeaderTracker, *, domain: str) -> None:
        self._store = store
        self._registry = registry
        self._leaders = leaders
        self._domain = domain
        self._positions: dict[int, _Position] = {}

    async def find(self) -> list[UnsentMessages]:
        """Return an entry for each stream that this node leads, and that has a copy, or has or had such a reader."""
        candidates: list[int] = []
        copied: dict[int, dict[str, ConsumerConfig]] = {}

        def add_candidates(groups: Sequence[int]) -> None:
            for group in groups:
                registered = self._registry.by_group.get(group)
                if registered is None or not self._leaders.is_leader(group):
                    self._positions.pop(group, None)
                elif registered[1].config.metadata.get(COPY_KEY):
                    candidates.append(group)
                    copied[group] = {}
                elif registered[1].consumers or group in self._positions:
                    candidates.append(group)

        await for_each_batch(list({*self._registry.by_group, *self._positions}), add_candidates)
        found: list[UnsentMessages] = []
        for group, readers in (copied | await self._list_readers(candidates)).items():
            if (registered := self._registry.by_group.get(group)) is not None:
                account, stream = registered
                with suppress(ApiError):  # deleted concurrently
                    found.append(await self._measure(StreamName(account.name, stream.name), stream, readers))
        return found

    async def _list_readers(self, groups: Sequence[int]) -> dict[int, dict[str, ConsumerConfig]]:
        readers: dict[int, dict[str, ConsumerConfig]] = {group: {} for group in self._positions}
        for group in groups:

            def add_readers(consumers: Sequence[Consumer], group: int = group) -> None:
                for consumer in consumers:
                    if _is_remote_reader(consumer.config, self._domain):
                        readers.setdefault(group, {})[consumer.name] = consumer.config

            if (registered := self._registry.by_group.get(group)) is not None:
                await for_each_batch(list(registered[1].consumers.values()), add_readers)
            await trio.lowlevel.checkpoint()
        return readers

    async def _measure(self, name: StreamName, stream: Stream, readers: dict[str, ConsumerConfig]) -> UnsentMessages:
        """Measure the backlog of the copy, or else that of the reader that is furthest behind."""
        group = stream.group
        info = await self._store.query(group, queries.InfoRequest(at_once=True))
        views = await self._query_readers(group, list(readers))
        state, copy = info.state, info.copy
        max_age_s = 0 if copy and copy.keeps_unsent else stream.config.max_age / SECOND_NS
        is_lower_bound = copy is not None and not _is_confirmation_current(copy, views)
        nothing = UnsentMessages(name, max_age_s=max_age_s, is_lower_bound=is_lower_bound)
        if copy and copy.confirmed_seq is not None:
            self._positions.pop(group, None)
            confirmed = _Position(copy.confirmed_seq, (">",), None)
            return await self._count(nothing, group, state, confirmed, in_flight_s=UNCONFIRMED_S)
        positions = [_find_position(readers[view.name], view, last_seq=state.last_seq) for view in views]
        position = min(positions, key=lambda each: each.seq, default=self._positions.get(group))
        if position is None:
            return nothing
        self._positions[group] = position._replace(pending=None)
        return await self._count(nothing, group, state, position, in_flight_s=IN_FLIGHT_S)

    async def _query_readers(self, group: int, names: list[str]) -> list[queries.ConsumerView]:
        views: list[queries.ConsumerView] = []
        for start in range(0, len(names), PAGE_SIZE):
            views += await self._store.query(group, queries.Consumers(names[start : start + PAGE_SIZE], at_once=True))
        return views

    async def _count(
        self,
        nothing: UnsentMessages,
        group: int,
        state: queries.StreamState,
        position: _Position,
        *,
        in_flight_s: float,
    ) -> UnsentMessages:
        count = min(state.messages, state.last_seq - position.seq) if position.pending is None else position.pending
        oldest_s = await self._find_oldest_s(group, position) if count > 0 else None
        if oldest_s is None or 0 <= time.time() - oldest_s < in_flight_s:
            return nothing
        return replace(nothing, messages=count, oldest_s=oldest_s)

    async def _find_oldest_s(self, group: int, position: _Position) -> float | None:
        times: list[float] = []
        for subject in position.filters:
            with suppress(ApiError):  # no message follows on this subject
                query = queries.Message(seq=position.seq + 1, next_by_subj=subject)
                times.append(parse_rfc3339_ns((await self._store.query(group, query)).time) / SECOND_NS)
        return min(times, default=None)
