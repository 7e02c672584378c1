"""Shares stream sizes between nodes, so that an account's storage limits hold for all of them together.

A leader reports each change of size in an account that has a limit. Reports are numbered, and a node that misses one
asks for all sizes again. The size of a stream whose leader is unreachable keeps counting.

See `docs/design/identity.md#account-limits`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Annotated, Final

import msgspec
import trio
from msgspec import Meta, Struct

from natsfleet.jetstream_node.cluster.api_counts import ApiCountExchange, ApiReport
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.operations import AwaitUsage, SetRemoteUsage, StreamUsage
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.wire.untrusted_json import decode_json

REPORT_INTERVAL_S: Final = 0.02
"""The minimum time between reports. It bounds how far an account can exceed a limit."""
HEARTBEAT_S: Final = 1.0
"""The interval of empty reports, which reveal a lost one."""
STREAMS_PER_REPORT_MAX: Final = 10_000


class _Report(Struct, frozen=True, kw_only=True, tag="report"):
    """Stream sizes by group. `is_first` starts a series with all sizes that the sender reports."""

    node: int
    incarnation: int
    seq: int
    meta_index: int
    is_first: bool = False
    sizes: dict[int, Annotated[int, Meta(ge=0)]] = {}


class _Resend(Struct, frozen=True, tag="resend"):
    """Asks one node, or all if `node` is 0, for all the sizes that it reports."""

    node: int = 0


class UsageExchange:
    """Sends the sizes of the streams that this node leads, and passes those of other nodes to the stream worker."""

    def __init__(
        self,
        store: WorkerClient,
        machine: MetaStateMachine,
        registry: Registry,
        publisher: Publisher,
        api_counts: ApiCountExchange,
        *,
        node_id: int,
        account_id_of: Callable[[str], int],
    ) -> None:
        self._store = store
        self._machine = machine
        self._registry = registry
        self._publisher = publisher
        self._api_counts = api_counts
        self._node_id = node_id
        self._account_id_of = account_id_of
        self._seq = 0
        self._led: dict[int, int] = {}
        self._returning: Mapping[int, int] = {}
        self._reported: dict[int, int] = {}
        self._last_reports: dict[int, _Report] = {}
        self._resend = trio.Event()

    async def run(self) -> None:
        """Report until cancelled."""
        self._send(_Resend())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._repeat)
            nursery.start_soon(self._api_counts.run)
            while True:
                changes = await self._store.operate(AwaitUsage())
                sizes = {group: size for group, size in changes.items() if size is not None}
                for group in changes.keys() - sizes.keys():
                    # The stream may be moving away, and its new leader has not reported yet.
                    if (size := self._led.pop(group, None)) is not None and group in self._machine.by_group:
                        self._reported.setdefault(group, size)
                        self._apply([group])
                for group in sizes:
                    self._reported.pop(group, None)
                self._led |= sizes
                self._report(sizes)
                await trio.sleep(REPORT_INTERVAL_S)

    async def _repeat(self) -> None:
        while True:
            with trio.move_on_at(find_next_tick(HEARTBEAT_S)):
                await self._resend.wait()
            is_asked, self._resend = self._resend.is_set(), trio.Event()
            if is_asked and self._seq:
                self._report(self._led, is_first=True)
                await trio.sleep(REPORT_INTERVAL_S)
            elif self._led:
                self._report({})

    def set_returning(self, returning: Mapping[int, int]) -> None:
        """Add to the reported sizes what the local replicas have yet to fetch from a tier that is off, by group."""
        groups = self._returning.keys() | returning.keys()
        self._returning = returning
        if sizes := {group: self._led[group] for group in groups if group in self._led}:
            self._report(sizes)

    def _report(self, sizes: Mapping[int, int], *, is_first: bool = False) -> None:
        items = ((group, size + self._returning.get(group, 0)) for group, size in sizes.items())
        for start in range(0, len(sizes) or 1, STREAMS_PER_REPORT_MAX):
            self._seq += 1
            self._send(
                _Report(
                    node=self._node_id,
                    incarnation=self._store.incarnation,
                    seq=self._seq,
                    meta_index=self._machine.applied,
                    is_first=is_first and start == 0,
                    sizes=dict(islice(items, STREAMS_PER_REPORT_MAX)),
                )
            )

    def _send(self, message: _Report | _Resend) -> None:
        self._publisher.broadcast(self._publisher.subjects.usage, msgspec.json.encode(message))

    def on_message(self, event: Delivery) -> None:
        """Handle the report or request in a delivery."""
        try:
            message = decode_json(event.payload, _Report | _Resend | ApiReport)
        except ValueError:
            return  # a message of a later build
        match message:
            case _Resend(node) if node in (0, self._node_id):
                self._resend.set()
                self._api_counts.repeat()
            case ApiReport():
                self._api_counts.on_report(message)
            case _Report() if message.node != self._node_id:
                self._on_report(message)

    def _on_report(self, report: _Report) -> None:
        last = self._last_reports.pop(report.node, None)
        follows_last = last is not None and (last.incarnation, last.seq + 1) == (report.incarnation, report.seq)
        if follows_last or report.is_first or report.seq == 1:
            self._last_reports[report.node] = msgspec.structs.replace(report, sizes={})
        else:
            self._send(_Resend(report.node))
        # An unknown stream has been deleted, unless this node has yet to learn of its creation.
        is_behind = self._machine.applied < report.meta_index
        sizes = {group: size for group, size in report.sizes.items() if is_behind or group in self._machine.by_group}
        self._reported |= sizes
        self._apply(sizes)

    def on_assignment_change(self, change: AssignmentChange) -> None:
        """Release a deleted stream's size, or count it with the stream's new number of replicas."""
        assignment = change.after or change.before
        if assignment is None:
            return
        if change.after is None:
            self._reported.pop(assignment.group, None)
            self._store.operate_nowait(SetRemoteUsage({assignment.group: None}))
        elif assignment.group in self._reported:
            self._apply([assignment.group])

    def _apply(self, groups: Iterable[int]) -> None:
        streams: dict[int, StreamUsage | None] = {}
        for group in groups:
            if (registered := self._registry.by_group.get(group)) is not None:
                registered[1].reported_bytes = self._reported[group]
            if (assignment := self._machine.by_group.get(group)) is not None:
                streams[group] = StreamUsage(
                    account=self._account_id_of(assignment.account),
                    replicas=assignment.config.num_replicas,
                    storage=assignment.config.storage,
                    bytes=self._reported[group],
                )
        if streams:
            self._store.operate_nowait(SetRemoteUsage(streams))
