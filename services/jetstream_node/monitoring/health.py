"""Replica health for `/healthz`, and the logs, advisories and counters for incidents."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.monitoring.healthz import NodeHealth
from services.jetstream_node.replicas.reconciler import Reconciler
from services.jetstream_node.replicas.stream_info import InfoBuilder
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.directory import list_quarantined
from services.jetstream_node.storage.worker_client import WorkerClient
from services.jetstream_node.streams import advisories
from services.jetstream_node.streams.registry import Registry
from services.shared.engine.operations import Incident, Inspect
from services.shared.engine.streams import META
from services.shared.telemetry.log import Logger

CHECK_INTERVAL_S: Final = 1.0
STALLED_CHECKS: Final = 5
"""A group that is leaderless for this many consecutive checks has lost its quorum. An election takes less time."""
_REASONS: Final = {
    "no_leader": "it has no leader",
    "not_voter": "this replica is not a voter yet",
    "behind": "this replica is catching up",
    "damaged": "this replica is damaged and is waiting to be rebuilt",
}


class HealthMonitor:
    """Monitors this node's replicas. `directory` is the store directory."""

    def __init__(
        self,
        store: WorkerClient,
        registry: Registry,
        *,
        reconciler: Reconciler,
        nodes: Membership,
        info_builder: InfoBuilder,
        advise: Callable[[int, advisories.Advisory], None],
        directory: str,
        log: Logger,
    ) -> None:
        self._store = store
        self._registry = registry
        self._reconciler = reconciler
        self._nodes = nodes
        self._info_builder = info_builder
        self._advise = advise
        self._directory = directory
        self._log = log
        self._leaderless: dict[int, int] = {}
        self._recoveries = 0
        self.is_lame_duck = False
        self.defers_to_hub = False
        self.reaches_meta_leader: Callable[[], bool] = lambda: True

    async def _inspect(self) -> dict[int, str]:
        return {int(group): reason for group, reason in (await self._store.operate(Inspect())).items()}

    async def state(self, *, with_replicas: bool) -> NodeHealth:
        """Return the node's health.

        Only `with_replicas` queries the stream worker, which may be blocked on disk I/O.
        """
        if not with_replicas or self.defers_to_hub:
            return NodeHealth(is_lame_duck=self.is_lame_duck)
        # Collect these before querying the stream worker, so that its response covers every stream seen as open.
        local_id, was_running = self._nodes.roster.local.number, self._reconciler.is_running
        assignments = [
            stream.assignment for _, stream in self._registry.by_group.values() if local_id in stream.assignment.peers
        ]
        faults = {assignment.group: self._reconciler.unavailable_reason(assignment) for assignment in assignments}
        unhealthy = await self._inspect()
        meta = self._nodes.conflict
        if not meta and (unhealthy.get(META) == "no_leader" or not self.reaches_meta_leader()):
            meta = "JetStream has not established contact with a meta leader"
        elif not meta and (META in unhealthy or not was_running):
            meta = "JetStream is not current with the meta leader"
        streams = {
            group: fault or _REASONS[unhealthy[group]] for group, fault in faults.items() if fault or group in unhealthy
        }
        return NodeHealth(is_lame_duck=self.is_lame_duck, storage=self._store.failure, meta=meta, streams=streams)

    def counters(self) -> dict[str, int]:
        """Return the nonzero incident counters for `/jsz` and metrics."""
        counts = {
            "recoveries": self._recoveries,
            "quarantined": len(list_quarantined(self._directory)),
            "groups_without_quorum": sum(checks >= STALLED_CHECKS for checks in self._leaderless.values()),
        }
        return {name: count for name, count in counts.items() if count}

    async def run(self) -> None:
        """Poll for groups that have lost their quorum and report each loss once."""
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            leaderless = [group for group, reason in (await self._inspect()).items() if reason == "no_leader"]
            self._leaderless = {group: self._leaderless.get(group, 0) + 1 for group in leaderless}
            for group in leaderless:
                if self._leaderless[group] == STALLED_CHECKS:
                    with suppress(ApiError):  # deleted concurrently
                        await self._report_stall(group)

    async def _report_stall(self, group: int) -> None:
        self._log.warn(f"JetStream cluster {self._name(group)} has NO quorum, stalled")
        if group not in self._registry.by_group:
            return
        account, stream = self._registry.by_group[group]
        is_first = (
            min(filter(self._nodes.is_online, stream.assignment.hosts), default=0) == self._nodes.roster.local.number
        )
        cluster = (await self._info_builder.cluster_info(stream)).get("cluster", {})
        if is_first and "replicas" in cluster and "leader" not in cluster:
            self._advise(account.number, advisories.leader_changed(account.name, stream.name, cluster))

    def report(self, group: int, incident: Incident) -> None:
        """Log an incident, and publish an advisory if it is a recovery."""
        name = self._name(group)
        match incident.what:
            case "quarantined":
                subject = "the WAL" if group == META else name
                self._log.error(f"JetStream quarantined files of {subject} in {incident.path}: {incident.reason}")
            case "replicas_differ":
                self._log.error(
                    f"JetStream replicas of {name} differ at entry {incident.index}, and no majority agrees"
                )
            case "recovered":
                self._recoveries += 1
                source = f"the best remaining copy, at entry {incident.last}" if incident.last else "an empty copy"
                self._log.error(f"JetStream {name} lost its quorum and resumes from {source}; later writes may be lost")
                self._advise_recovery(group, incident.last)

    def _advise_recovery(self, group: int, last: int) -> None:
        server = self._nodes.roster.local.name
        if group in self._registry.by_group:
            account, stream = self._registry.by_group[group]
            self._advise(
                account.number, advisories.stream_recovered(account.name, stream.name, server=server, last=last)
            )
        for account in self._registry.accounts.values() if group == META else ():
            if account.is_system:
                self._advise(account.number, advisories.meta_recovered(server=server, last=last))

    def _name(self, group: int) -> str:
        if group not in self._registry.by_group:
            return "meta group" if group == META else f"group {group}"
        account, stream = self._registry.by_group[group]
        return f"stream '{account.name} > {stream.name}'"
