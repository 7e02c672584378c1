"""Runs the tasks of the tiers inside the JetStream role."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import trio

from natsfleet.jetstream_node.meta.state_machine import AssignmentChange
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.tiers.cache import PartCache
from natsfleet.jetstream_node.tiers.collector import Collector
from natsfleet.jetstream_node.tiers.devices import NodeDisk, ObjectStore
from natsfleet.jetstream_node.tiers.mover import ObjectMover
from natsfleet.jetstream_node.tiers.reporter import TierReporter
from natsfleet.jetstream_node.tiers.reservations import RecallReservations
from natsfleet.jetstream_node.tiers.stamps import StampKeeper
from natsfleet.jetstream_node.tiers.tier import Tier
from natsfleet.jetstream_node.tiers.usage import TierUsage
from natsfleet.jetstream_node.wiring import Core
from natsfleet.shared.config.options.node import FleetOptions
from natsfleet.shared.config.options.tiers import TierOptions
from natsfleet.shared.engine.operations import DetachTier, SetTiers, TierStatuses
from natsfleet.shared.engine.queries import TierView
from natsfleet.shared.process.ticks import find_next_tick, wait_for_tick
from natsfleet.shared.system.reports import TierReport

TICK_S: Final = 1.0
REVIEW_PAUSE_S: Final = 0.05
"""The least time between two reviews. It bounds how far an account can exceed its limit."""
DISK_RETRY_S: Final = 5.0

OpenStore = Callable[[TierOptions, Callable[[str], None]], ObjectStore]


def create_service(core: Core) -> TierService:
    """Return the service with the real disk and object stores."""
    resources = core.resources
    is_encrypted = bool(resources.keys.for_engine())
    disk = NodeDisk(resources.directory, is_encrypted=is_encrypted, random_bytes=resources.random_bytes)
    return TierService(core, disk, ObjectStore)


class TierService:
    """Call `configure` before `run`, and after each reload."""

    def __init__(self, core: Core, disk: NodeDisk, open_store: OpenStore) -> None:
        log = core.resources.log
        self._core = core
        self._disk = disk
        self._open_store = open_store
        self._options = FleetOptions()
        self._tiers: dict[str, Tier] = {}
        self._file_numbers = itertools.count(1)
        self._engine_settings: SetTiers | None = None
        self._needs_review = trio.Event()
        self._is_reconfigured = trio.Event()
        self._stamps = StampKeeper(
            self._tiers, core.meta, core.nodes, core.leaders, log, standalone=core.settings.standalone
        )
        self._mover = ObjectMover(
            self._tiers, core.store, core.meta.machine, self._stamps, log, on_upload=lambda: self._needs_review.set()
        )
        self._usage = TierUsage(core.registry)
        self._reporter = TierReporter(self._tiers, core.registry, self._mover, self._stamps, self._usage, log)
        self._views: Mapping[int, TierView] = {}
        self._reservations = RecallReservations(core.registry, core.settings, core.resources.worker, core.usage)
        core.assignment_listeners.append(self._on_assignment_change)

    def configure(self, options: FleetOptions) -> None:
        """Apply the options. Each tier is opened again, so that a reload also reads its credentials again."""
        self._options = options
        self._stamps.interval_ns = options.tier_stamp_interval_ns
        for each in options.tiers:
            store = self._open_store(each, self._core.resources.log.warn)
            if each.name in self._tiers:
                self._tiers[each.name].reconfigure(each, store)
            else:
                cache = PartCache(self._disk, self._file_numbers, bytes_max=each.cache_bytes)
                self._tiers[each.name] = Tier(each, store, cache)
        self._is_reconfigured.set()
        self._needs_review.set()

    def report(self) -> TierReport:
        return self._reporter.report()

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._mover.run, name="tier requests")
            nursery.start_soon(self._stamps.keep_renewing, name="tier owner")
            nursery.start_soon(self._keep_reviewing, name="tier usage")
            nursery.start_soon(self._keep_caches, name="tier caches")
            nursery.start_soon(self._keep_files, name="tier files")
            started = set[str]()
            while True:
                for tier in [tier for name, tier in self._tiers.items() if name not in started]:
                    started.add(tier.name)
                    self._start_tier(tier, nursery)
                await self._is_reconfigured.wait()
                self._is_reconfigured = trio.Event()

    def _start_tier(self, tier: Tier, nursery: trio.Nursery) -> None:
        core = self._core
        core.resources.log.info(f'JetStream tier "{tier.name}": {tier.options.url}')
        collector = Collector(tier, core.store, core.meta.machine, core.leaders, self._stamps)
        nursery.start_soon(collector.run, name="tier collector")
        nursery.start_soon(self._stamps.keep_reading, tier, name="tier stamp")

    # The node's disk.

    async def _keep_files(self) -> None:
        """Readers do not wait for this, so a full disk only delays uploads and deletes."""
        nodes = self._core.nodes
        saved: tuple[TierOptions, ...] = ()
        reported = ""
        while True:
            try:
                if not nodes.local.store_id:
                    await self._disk.empty_cache()
                    nodes.update_local(store_id=await self._disk.read_store_id())
                    nodes.announce()
                if saved != (tiers := self._options.tiers):
                    await self._disk.save_options(tiers)
                    saved = tiers
            except OSError as error:
                if str(error) != reported:
                    reported = str(error)
                    self._core.resources.log.warn(f"JetStream cannot write its files for the tiers yet: {error}")
            await wait_for_tick(DISK_RETRY_S)

    async def _keep_caches(self) -> None:
        """Empty the caches if the streams need the space."""
        while True:
            await wait_for_tick(TICK_S)
            caches = [tier.cache for tier in self._tiers.values()]
            is_full = False
            if any(cache.used_bytes for cache in caches):
                with suppress(OSError):
                    is_full = await self._disk.is_nearly_full()
            for cache in caches:
                if is_full:
                    cache.forget_each(lambda name: True)
                await cache.trim()

    # The streams.

    def _on_assignment_change(self, change: AssignmentChange) -> None:
        """Reserve or release the room before the change is answered."""
        assignment = change.after or change.before
        if assignment is not None and assignment.group in self._views:
            self._reservations.update(self._views)
            self._needs_review.set()

    async def _keep_reviewing(self) -> None:
        while True:
            self._needs_review = trio.Event()
            with suppress(ApiError):  # The worker is stopping, or a stream has lost its leader.
                await self._review()
            await trio.sleep(REVIEW_PAUSE_S)
            with trio.move_on_at(find_next_tick(TICK_S)):
                await self._needs_review.wait()

    async def _review(self) -> None:
        """Tell the engine who may upload, and end the tiering of the streams that have all their messages back."""
        core = self._core
        views = await core.store.poll(TierStatuses())
        self._views = views
        if self._reservations.update(views):
            self._needs_review.set()  # What arrives until the next review counts twice.
        remote = self._usage.list_remote_groups(views)
        leaving = [group for group, view in views.items() if _is_leaving_tier(view)]
        reports = await core.rpc.fetch_tier_replicas([*remote, *leaving]) if remote or leaving else {}
        self._usage.record_remote(remote, reports)
        self._usage.update(views)
        self._reporter.update(views)
        self._configure_engine()
        for group in leaving:
            await self._detach(group, {node_id: each.recalled.get(group, 0) for node_id, each in reports.items()})

    def _configure_engine(self) -> None:
        settings = SetTiers(
            owner=self._stamps.owner_id,
            full_accounts=sorted(self._usage.obstacles),
            object_bytes=self._options.tier_object_bytes,
            upload_delay_ns=self._options.tier_upload_delay_ns,
            delete_delay_ns=self._options.tier_delete_delay_ns,
        )
        if settings != self._engine_settings:
            self._engine_settings = settings
            self._core.store.operate_nowait(settings)

    async def _detach(self, group: int, recalled_by_node: Mapping[int, int]) -> None:
        if (assignment := self._core.meta.machine.by_group.get(group)) is None:
            return
        recalled = {recalled_by_node.get(host, 0) for host in assignment.hosts}
        if len(recalled) == 1 and 0 not in recalled:
            await self._core.store.operate(DetachTier(group=group, recalled=recalled.pop()))


def _is_leaving_tier(view: TierView) -> bool:
    return view.is_leader and not view.tier and view.objects > view.undeleted_objects
