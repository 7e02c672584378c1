"""Tells the operator about the tiers: in the log when something changes, and in this node's part of `GROUPZ`."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Mapping

import trio

from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.jetstream_node.tiers.health import MEMORY_S
from natsfleet.jetstream_node.tiers.mover import ObjectMover
from natsfleet.jetstream_node.tiers.stamps import StampKeeper
from natsfleet.jetstream_node.tiers.tier import Tier
from natsfleet.jetstream_node.tiers.usage import TierUsage
from natsfleet.shared.engine.queries import TierView
from natsfleet.shared.system.reports import (
    FINDINGS_MAX,
    StreamName,
    TieredStream,
    TierReport,
    TierStatus,
    describe_missing_tier,
)
from natsfleet.shared.telemetry.log import Logger


class TierReporter:
    """Reports the replicas as `update` has last seen them."""

    def __init__(
        self,
        tiers: Mapping[str, Tier],
        registry: Registry,
        mover: ObjectMover,
        stamps: StampKeeper,
        usage: TierUsage,
        log: Logger,
    ) -> None:
        self._tiers = tiers
        self._registry = registry
        self._mover = mover
        self._stamps = stamps
        self._usage = usage
        self._log = log
        self._views: Mapping[int, TierView] = {}
        self._troubles: dict[str, str] = {}

    def update(self, views: Mapping[int, TierView]) -> None:
        for group, view in views.items():
            before = self._views.get(group)
            if view.damaged_object and (before is None or before.damaged_object != view.damaged_object):
                about = self._registry.describe_group(group)
                self._log.error(
                    f"JetStream stream '{about.account} > {about.stream}' cannot read the object "
                    f"{view.damaged_object}: {view.fetch_error}",
                    about,
                )
        self._views = views
        for tier in self._tiers.values():
            self._log_trouble(tier)

    def _log_trouble(self, tier: Tier) -> None:
        trouble = tier.health.find_trouble(trio.current_time())
        before = self._troubles.get(tier.name, "")
        self._troubles[tier.name] = trouble.kind if trouble else ""
        if trouble is not None and trouble.kind != before:
            self._log.warn(f'JetStream tier "{tier.name}" is {trouble.kind}: {trouble.text}')
        elif trouble is None and before:
            self._log.info(f'JetStream tier "{tier.name}" is no longer {before}')

    def report(self) -> TierReport:
        stored = Counter[str]()
        streams = list[TieredStream]()
        for group, view in sorted(self._views.items()):
            if view.is_leader:
                stored[view.tier] += view.object_bytes
            if (view.is_leader or view.damaged_object) and group in self._registry.by_group:
                streams.append(self._describe_stream(group, view))
        streams.sort(key=lambda each: not (each.unreadable_object or each.lag_s))
        statuses = [self._describe_tier(tier, stored[tier.name]) for tier in self._tiers.values()]
        for name, asked_s in self._mover.unknown_tiers.items():
            if name not in self._tiers and trio.current_time() - asked_s < MEMORY_S:
                statuses.append(describe_missing_tier(name))
        return TierReport(statuses, streams[:FINDINGS_MAX], self._usage.near_limits[:FINDINGS_MAX])

    def _describe_tier(self, tier: Tier, stored_bytes: int) -> TierStatus:
        now_s = trio.current_time()
        trouble = tier.health.find_trouble(now_s)
        return TierStatus(
            name=tier.name,
            trouble=trouble.kind if trouble else "",
            cause=trouble.text if trouble else "",
            since_s=time.time() - (now_s - trouble.since_s) if trouble else 0,
            stored_bytes=stored_bytes,
            requests=tier.count_requests(),
            uploaded_bytes=tier.uploaded_bytes,
            downloaded_bytes=tier.downloaded_bytes,
            cache_bytes=tier.cache.used_bytes,
            cache_bytes_max=tier.cache.bytes_max,
            cache_hits=tier.cache.hits,
            cache_misses=tier.cache.misses,
        )

    def _describe_stream(self, group: int, view: TierView) -> TieredStream:
        account, stream = self._registry.by_group[group]
        obstacle = self._usage.obstacles.get(account.number) or view.upload_error
        if not self._stamps.owner_id:
            obstacle = "the meta leader has not confirmed this node, for which its stamp must stand in a tier"
        return TieredStream(
            stream=StreamName(account.name, stream.name),
            tier=view.tier,
            is_leader=view.is_leader,
            local_bytes=view.local_bytes,
            tiered_bytes=view.tiered_bytes,
            objects=view.objects,
            object_bytes=view.object_bytes,
            foreign_objects=view.foreign_objects,
            uploaded_seq=view.uploaded_seq,
            lag_bytes=view.lag_bytes,
            lag_s=view.lag_ns / 1e9,
            chunk_hits=view.chunk_hits,
            chunk_misses=view.chunk_misses,
            obstacle=obstacle,
            unreadable_object=view.damaged_object,
            fetch_error=view.fetch_error,
        )
