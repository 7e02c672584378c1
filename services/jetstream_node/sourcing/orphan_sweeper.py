"""Has the meta leader delete the durable consumers of removed mirrors and sources.

The leader of a copy does that at once, but only if there is one, and only until it stops.
See `docs/design/copies.md#consumers-of-deleted-copies`.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio
from msgspec import Struct

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.meta.entries import ForgetOrphans
from natsfleet.jetstream_node.meta.orphans import Orphan
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.sourcing.mirrors_and_sources import HANDOVER_TIMEOUT_S, ConfiguredConsumers
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.streams.registry import Registry, Stream
from natsfleet.jetstream_node.transport.requester import Requester
from natsfleet.shared.engine.operations import META
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.jetstream_node.sourcing.link import Pacer

INTERVAL_S: Final = 30.0
PAUSE_MIN_S: Final = 2 * HANDOVER_TIMEOUT_S
"""The first attempt must leave a changed source the time to take over from its predecessor's consumer."""
PAUSE_MAX_S: Final = 3600.0
TIMEOUT_S: Final = 15.0


class _Schedule(Struct, frozen=True):
    due_s: float
    pause_s: float


class OrphanSweeper:
    """Asks each origin until it has answered, with a pause that doubles."""

    def __init__(
        self,
        meta: MetaStore,
        registry: Registry,
        leaders: LeaderTracker,
        requester: Requester,
        *,
        domain: str,
        log: Logger,
    ) -> None:
        self._meta = meta
        self._registry = registry
        self._leaders = leaders
        self._requester = requester
        self._domain = domain
        self._log = log
        self._schedules: dict[str, _Schedule] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            if due := self._take_due():
                # After an ApiError, this node no longer leads, and the next leader repeats the requests.
                with Boundary(self._log, "the consumers of deleted copies"), suppress(ApiError):
                    await self._sweep(due)
            await wait_for_tick(INTERVAL_S)

    def _take_due(self) -> list[Orphan]:
        orphans = self._meta.machine.orphans if self._leaders.is_leader(META) else {}
        now_s = trio.current_time()
        earlier = self._schedules
        self._schedules = {}
        due = []
        for orphan in orphans.values():
            schedule = earlier.get(orphan.id) or _Schedule(now_s + PAUSE_MIN_S, PAUSE_MIN_S)
            if schedule.due_s <= now_s:
                due.append(orphan)
                schedule = _Schedule(now_s + schedule.pause_s, min(2 * schedule.pause_s, PAUSE_MAX_S))
            self._schedules[orphan.id] = schedule
        return due

    async def _sweep(self, orphans: list[Orphan]) -> None:
        from natsfleet.jetstream_node.sourcing.link import Pacer  # Lazy import.

        pacer = Pacer()
        configured: dict[tuple[str, str], ConfiguredConsumers] = {}
        settled: list[str] = []

        async def settle(orphan: Orphan) -> None:
            with Boundary(self._log, "the consumer of a deleted copy"), suppress(ApiError):
                if await self._delete_consumer(orphan, pacer, configured):
                    settled.append(orphan.id)

        async with trio.open_nursery() as nursery:

            def start_batch(batch: Sequence[Orphan]) -> None:
                for orphan in batch:
                    nursery.start_soon(settle, orphan)

            await for_each_batch(orphans, start_batch)
        if settled:
            await self._meta.commit(ForgetOrphans(tuple(settled)))

    async def _delete_consumer(
        self, orphan: Orphan, pacer: Pacer, configured: dict[tuple[str, str], ConfiguredConsumers]
    ) -> bool:
        """Return whether the consumer is gone or in use again. Raise ApiError if the origin has not deleted it."""
        from natsfleet.jetstream_node.sourcing.origin_client import OriginClient  # Lazy import.

        account = self._registry.find_account(orphan.account)
        if account is None:
            return False
        origin = OriginClient(self._requester, account, _build_stream(orphan), orphan.source, domain=self._domain)
        in_use = configured.setdefault(
            (orphan.account, orphan.stream), ConfiguredConsumers(account, orphan.stream, domain=self._domain)
        )
        async with pacer.turn():
            if not self._leaders.is_leader(META):
                return False
            if origin.consumer_name not in in_use:
                await origin.delete_consumer(timeout_s=TIMEOUT_S)
        return True


def _build_stream(orphan: Orphan) -> Stream:
    """Return as much of the earlier stream as the name of its consumer depends on."""
    config = StreamConfig(name=orphan.stream, mirror=orphan.source if orphan.is_mirror else None)
    return Stream(StreamAssignment(account=orphan.account, group=0, config=config, created=""))
