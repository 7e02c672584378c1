"""Runs the mirrors and sources of the streams that this node leads.

Each has a consumer on the origin, which delivers directly to the stream worker. This package is the slow path: it
creates the consumer, recreates it after a sequence gap or a stall, and deletes it together with the mirror or source.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

import trio

from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.schema.stream_config import StreamSource
from services.jetstream_node.sourcing.link import REQUEST_TIMEOUTS_S, Link
from services.jetstream_node.sourcing.origin_client import OriginClient
from services.jetstream_node.storage import queries
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.registry import Account, Stream
from services.jetstream_node.streams.sources import format_label, list_sources
from services.jetstream_node.streams.staging import is_staged
from services.jetstream_node.transport.requester import Requester
from services.shared.telemetry.log import Logger

HANDOVER_TIMEOUT_S: Final = 30.0
"""How long the consumer of a changed source keeps the origin's messages for its successor."""


class _SourceKey(NamedTuple):
    """Narrows the search for a source among thousands."""

    name: str
    filter_subject: str


def _key(source: StreamSource) -> _SourceKey:
    return _SourceKey(source.name, source.filter_subject)


class SourceLinks:
    """Runs one task for each mirror and source."""

    def __init__(
        self, store: StreamStore, requester: Requester, machine: MetaStateMachine, *, domain: str, log: Logger
    ) -> None:
        self._machine = machine
        self._domain = domain
        self._store = store
        self._requester = requester
        self._log = log
        self._links: dict[int, list[Link]] = {}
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
        previous = defaultdict[_SourceKey, list[Link]](list)
        for old in self._links.pop(stream.group, ()):
            previous[_key(old.origin.source)].append(old)
        links = []
        for source in [] if is_staged(stream.config) else list_sources(stream.config):
            in_memory = self._machine.store_format == 1  # after a rollback, no other consumer could be reopened
            origin = OriginClient(self._requester, account, stream, source, domain=self._domain, in_memory=in_memory)
            similar = previous[_key(source)]
            if link := next((link for link in similar if link.update(origin)), None):
                similar.remove(link)
            else:
                link = Link(next(self._numbers), origin, self._store, self._log)
                self._nursery.start_soon(link.run, self._enabled)
            links.append(link)
        if links:
            self._links[stream.group] = links
        for link in itertools.chain.from_iterable(previous.values()):
            link.cancel()
            self._nursery.start_soon(self._delete_consumer, link, links)

    def stop(self, group: int, *, deleted: bool) -> None:
        """Cancel all links of a stream. If it was `deleted`, delete their consumers too."""
        for link in self._links.pop(group, ()):
            link.cancel()
            if deleted:
                self._nursery.start_soon(self._delete_consumer, link, ())

    def on_gap(self, group: int, number: int) -> None:
        """Reconnect the link with this number."""
        for link in self._links.get(group, ()):
            if link.number == number:
                link.on_gap()

    def on_loop(self, group: int, number: int) -> None:
        """Report that the link with this number skips messages at the hop limit."""
        for link in self._links.get(group, ()):
            if link.number == number:
                link.warn("skipping messages that have reached the hop limit; remove the cycle of sources")

    async def build_info(self, stream: Stream) -> JsonObject:
        """Return the `mirror` or `sources` field of stream info."""
        links = self._links.get(stream.group)
        if links is None:
            return {}
        states = defaultdict[_SourceKey, list[queries.SourceView]](list)
        for state in (await self._store.query(stream.group, queries.Sources())).sources:
            states[_key(state.config)].append(state)
        infos = [link.build_info(states[_key(link.origin.source)]) for link in links]
        return {"mirror": infos[0]} if links[0].origin.is_mirror else {"sources": infos}

    async def _delete_consumer(self, link: Link, remaining: Sequence[Link]) -> None:
        """Delete a removed link's durable consumer, which would make the origin keep its messages forever."""
        origin = link.origin
        if not link.may_own_durable:
            return
        with trio.move_on_after(HANDOVER_TIMEOUT_S):
            for successor in remaining:
                if format_label(successor.origin.source) == format_label(origin.source):
                    await successor.connected.wait()
        reason = ""
        for timeout_s in REQUEST_TIMEOUTS_S:
            if origin.is_configured():
                return
            deadline = trio.current_time() + timeout_s
            try:
                return await origin.delete_consumer(timeout_s=timeout_s)
            except ApiError as error:
                reason = error.description
                await trio.sleep_until(deadline)
        link.warn(f"cannot delete the consumer {origin.consumer_name}, delete it on the origin: {reason!r}")
