"""Runs the mirrors and sources of the streams that this node leads.

Each has a consumer on the origin, which delivers directly to the stream worker. This package is the slow path: it
creates the consumer, recreates it after a sequence gap or a stall, and deletes it together with the mirror or source.

The modules of a link are imported lazily, because many nodes have no mirror or source.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource
from natsfleet.jetstream_node.schema.decoding import decode_source
from natsfleet.jetstream_node.schema.errors import as_api_error
from natsfleet.jetstream_node.schema.info import Origins, SourceInfo
from natsfleet.jetstream_node.sourcing.identity import HistoryChange
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.streams.sources import SourceKey, build_key, format_label, list_sources
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.jetstream_node.transport.requester import Requester
from natsfleet.shared.engine import queries
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.system.harms import HarmCounts
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode

if TYPE_CHECKING:
    from natsfleet.jetstream_node.sourcing.link import Link

HANDOVER_TIMEOUT_S: Final = 30.0
"""How long the consumer of a changed source keeps the origin's messages for its successor."""
DELETION_PAUSE_S: Final = 60.0
"""The time between further attempts to delete a durable consumer on an origin that is away."""


class ConfiguredConsumers:
    """The consumers that a stream, or a new one of the same name, uses now. A restore's replacement counts as one."""

    def __init__(self, account: Account, stream: str, *, domain: str) -> None:
        self._account = account
        self._stream = stream
        self._domain = domain
        self._config: StreamConfig | None = None
        self._names: set[str] = set()

    def __contains__(self, name: str) -> bool:
        from natsfleet.jetstream_node.sourcing.consumer_request import format_consumer_name  # Lazy import.

        stream = self._account.streams.get(self._stream)
        staged = self._account.replacements.get(self._stream)
        if stream is None and staged is not None and (final := staged.assignment.final_config) is not None:
            stream = Stream(replace(staged.assignment, config=final))
        if stream is None:
            return False
        if stream.config is not self._config:
            self._config = stream.config
            self._names = {
                format_consumer_name(stream, source, account=self._account.name, domain=self._domain)
                for source in list_sources(stream.config)
            }
        return name in self._names


class SourceLinks:
    """Runs one task for each mirror and source."""

    def __init__(
        self,
        store: WorkerClient,
        requester: Requester,
        interest: InterestWatches,
        *,
        domain: str,
        log: Logger,
        harms: HarmCounts,
    ) -> None:
        self._harms = harms
        self._domain = domain
        self._store = store
        self._requester = requester
        self._interest = interest
        self._log = log
        self._links: dict[int, dict[int, Link]] = {}
        """By group, then by number, in the order of the configuration."""
        self._numbers = itertools.count()
        self._enabled = trio.Event()

    def enable(self) -> None:
        """Let links connect. Call this once the node serves API requests, because the origin is often a local stream."""
        self._enabled.set()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run links until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await trio.sleep_forever()

    def start(self, account: Account, stream: Stream) -> None:
        """Match the links to the configuration of a new or updated stream. Unchanged sources stay connected."""
        old_links = self._links.pop(stream.group, {}).values()
        sources = [] if is_staged(stream.config) else list_sources(stream.config)
        if not sources and not old_links:
            return
        from natsfleet.jetstream_node.sourcing.link import Link, Pacer  # Lazy import.
        from natsfleet.jetstream_node.sourcing.origin_client import OriginClient  # Lazy import.

        pacer = next((old.pacer for old in old_links), None) or Pacer()
        previous = {build_key(old.origin.source): old for old in old_links}
        links, added = dict[int, Link](), list[Link]()
        for source in sources:
            origin = OriginClient(self._requester, account, stream, source, domain=self._domain)
            link = previous.pop(build_key(source), None)
            if link is None or not link.update(origin):
                added.append(link := Link(next(self._numbers), origin, self._store, pacer, self._log, self._harms))
            links[link.number] = link
        if links:
            self._links[stream.group] = links
        if added:
            self._nursery.start_soon(self._start_each, lambda link: link.run(self._enabled, self._interest), added)
        self._remove([old for old in old_links if old.number not in links], remaining=links.values())

    def stop(self, group: int, *, deleted: bool) -> None:
        """Cancel all links of a stream. If it was `deleted`, delete their consumers too."""
        links = list(self._links.pop(group, {}).values())
        if deleted:
            self._remove(links, remaining=())
        else:
            for link in links:
                link.cancel()

    def on_gap(self, group: int, number: int, change: HistoryChange | None = None) -> None:
        """Reconnect the link with this number."""
        if link := self._links.get(group, {}).get(number):
            link.on_gap(change)

    def on_loop(self, group: int, number: int) -> None:
        """Report that the link with this number skips messages at the hop limit."""
        if link := self._links.get(group, {}).get(number):
            link.warn("skipping messages that have reached the hop limit; remove the cycle of sources")

    async def build_info(self, stream: Stream) -> Origins:
        """Describe a stream's mirror or sources. A follower has no links, and reports their replicated progress."""
        running, is_mirror = list(self._links.get(stream.group, {}).values()), stream.config.mirror is not None
        sources = [] if is_staged(stream.config) else list_sources(stream.config)
        if not sources:
            return Origins()
        from natsfleet.jetstream_node.sourcing.link import describe_source  # Lazy import.

        states: dict[SourceKey, queries.SourceView] = {}
        await for_each_batch(
            await self._store.query(stream.group, queries.Sources()),
            lambda batch: states.update((build_key(decode_source(state.config)), state) for state in batch),
        )
        links: dict[SourceKey, Link] = {}
        await for_each_batch(
            running, lambda batch: links.update((build_key(link.origin.source), link) for link in batch)
        )

        def describe(source: StreamSource) -> SourceInfo:
            key = build_key(source)
            link, state = links.get(key), states.get(key)
            return link.build_info(state) if link else describe_source(source, state, is_mirror=is_mirror)

        infos: list[SourceInfo] = []
        await for_each_batch(sources, lambda batch: infos.extend(map(describe, batch)))
        return Origins(mirror=infos[0]) if is_mirror else Origins(sources=infos)

    async def _start_each(self, run: Callable[[Link], Awaitable[None]], links: Sequence[Link]) -> None:
        def start_batch(batch: Sequence[Link]) -> None:
            for link in batch:
                self._nursery.start_soon(run, link)

        await for_each_batch(links, start_batch)

    def _remove(self, links: Sequence[Link], *, remaining: Iterable[Link]) -> None:
        """Cancel links and delete their durable consumers, which would make the origin keep its messages forever."""
        for link in links:
            link.cancel()
        owners = _group_by_label(link for link in links if link.may_own_durable)
        if not owners:
            return
        origin, successors = links[0].origin, _group_by_label(remaining)
        configured = ConfiguredConsumers(origin.account, origin.stream.name, domain=self._domain)
        for label, removed in owners.items():
            self._nursery.start_soon(self._hand_over, removed, successors.get(label, ()), configured)

    async def _hand_over(
        self, removed: Sequence[Link], successors: Sequence[Link], configured: ConfiguredConsumers
    ) -> None:
        """Delete the consumers on one origin, once the remaining links to that origin have theirs."""
        with trio.move_on_after(HANDOVER_TIMEOUT_S):
            for successor in successors:
                if not successor.connected.is_set():
                    await successor.connected.wait()
        await self._start_each(partial(_delete_consumer, configured=configured, log=self._log), removed)


def _group_by_label(links: Iterable[Link]) -> dict[str, list[Link]]:
    groups: dict[str, list[Link]] = {}
    for link in links:
        groups.setdefault(format_label(link.origin.source), []).append(link)
    return groups


async def _delete_consumer(link: Link, *, configured: ConfiguredConsumers, log: Logger) -> None:
    """Delete a link's consumer. If the origin is known to keep one, go on for as long as the origin is away."""
    from natsfleet.jetstream_node.sourcing.link import REQUEST_TIMEOUTS_S  # Lazy import.

    origin = link.origin
    for attempt in itertools.count(1):
        is_late = attempt >= len(REQUEST_TIMEOUTS_S)
        timeout_s = REQUEST_TIMEOUTS_S[-1 if is_late else attempt - 1]
        async with link.pacer.turn():
            if origin.consumer_name in configured:
                return
            deadline = trio.current_time() + (DELETION_PAUSE_S if is_late else timeout_s)
            try:
                return await origin.delete_consumer(timeout_s=timeout_s)
            except Exception as failure:
                error = as_api_error(failure, log, "a mirror or source")
        if is_late:
            will_retry = link.owns_durable and error.err_code in (ErrorCode.UNAVAILABLE, ErrorCode.STREAM_OFFLINE)
            remedy = "trying again" if will_retry else "delete it on the origin if it remains"
            link.warn(f"cannot delete the consumer {origin.consumer_name}, {remedy}: {error.description!r}")
            if not will_retry:
                return
        await trio.sleep_until(deadline)
