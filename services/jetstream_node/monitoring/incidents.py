"""Logs, advisories and counters for lost quorums, recoveries, damage and quarantined files."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.directory import list_quarantined
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams import advisories
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.shared.engine.operations import META, Inspect
from natsfleet.shared.engine.stream_events import Incident
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.system import reports
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.plurals import counted

CHECK_INTERVAL_S: Final = 1.0
RECENT_MAX: Final = 100
STALLED_CHECKS: Final = 5
"""A group that is leaderless for this many consecutive checks has lost its quorum. An election takes less time."""


class IncidentReporter:
    """Reports incidents on this node's replicas to the operator."""

    def __init__(
        self,
        store: WorkerClient,
        registry: Registry,
        nodes: Membership,
        info_builder: InfoBuilder,
        advise: Callable[[int, advisories.Advisory], None],
        log: Logger,
        *,
        is_unopened: Callable[[int], bool],
        is_removed: Callable[[], bool],
    ) -> None:
        self._is_removed = is_removed
        self._has_reported_removal = False
        self._is_unopened = is_unopened
        self._store = store
        self._registry = registry
        self._nodes = nodes
        self._info_builder = info_builder
        self._advise = advise
        self._log = log
        self._leaderless: dict[int, int] = {}
        self._unhealthy: dict[int, int] = {}
        self._recoveries = 0
        self._repaired_messages = 0
        self._lost_messages = 0
        self.damaged_groups: list[int] = []
        self.recent: deque[reports.Incident] = deque(maxlen=RECENT_MAX)
        """The last repairs, losses and recoveries."""

    def counters(self, store_directory: str) -> dict[str, int]:
        """Return the nonzero incident counters for `/jsz` and metrics."""
        counts = {
            "recoveries": self._recoveries,
            "repaired_messages": self._repaired_messages,
            "lost_messages": self._lost_messages,
            "damaged_replicas": len(self.damaged_groups),
            "quarantined": len(list_quarantined(store_directory)),
            "groups_without_quorum": sum(checks >= STALLED_CHECKS for checks in self._leaderless.values()),
        }
        return {name: count for name, count in counts.items() if count}

    def unhealthy_s(self, group: int) -> float:
        """Return for how long the local replica of a group has been unhealthy."""
        return self._unhealthy.get(group, 0) * CHECK_INTERVAL_S

    async def run(self) -> None:
        """Report each lost quorum once. A node that was removed has no quorum to lose, and reports its removal."""
        while True:
            await wait_for_tick(CHECK_INTERVAL_S)
            unhealthy = await self._store.poll(Inspect())
            self.damaged_groups = [group for group, reason in unhealthy.items() if reason in ("damaged", "read_errors")]
            self._unhealthy = {group: self._unhealthy.get(group, 0) + 1 for group in unhealthy}
            leaderless = [
                group for group, reason in unhealthy.items() if reason == "no_leader" and self._needs_quorum(group)
            ]
            self._leaderless = {group: self._leaderless.get(group, 0) + 1 for group in leaderless}
            if self._is_removed():
                self._report_removal()
                continue
            for group in leaderless:
                if self._leaderless[group] == STALLED_CHECKS:
                    with suppress(ApiError):  # deleted concurrently
                        await self._report_stall(group)

    def _report_removal(self) -> None:
        if not self._has_reported_removal:
            self._has_reported_removal = True
            self._log.warn("This node was removed from the JetStream cluster. Stop it; it joins again if it restarts")

    def _needs_quorum(self, group: int) -> bool:
        """Return whether the lack of a leader can mean a lost quorum. A replica that is not open has no leader either."""
        if group not in self._registry.by_group:
            return group == META
        return len(self._registry.by_group[group][1].assignment.hosts) > 1 and not self._is_unopened(group)

    async def _report_stall(self, group: int) -> None:
        self._log.warn(f"JetStream cluster {self._name(group)} has NO quorum, stalled", self._about(group))
        if group not in self._registry.by_group:
            return
        account, stream = self._registry.by_group[group]
        is_first = min(filter(self._nodes.is_online, stream.assignment.hosts), default=0) == self._nodes.local.node_id
        cluster = await self._info_builder.cluster_info(stream)
        if is_first and cluster is not None and cluster.replicas is not None and not cluster.leader:
            self._advise(account.number, advisories.leader_changed(account.name, stream.name, cluster))

    def report(self, group: int, incident: Incident) -> None:
        """Log an incident, and publish an advisory if it is a recovery or a loss."""
        name, about = self._name(group), self._about(group)
        match incident.kind:
            case "quarantined":
                subject = "the WAL" if group == META else name
                self._log.error(
                    f"JetStream quarantined files of {subject} in {incident.path}: {incident.reason}", about
                )
            case "damage_found":
                self._log.error(f"JetStream found a fault in the files of {name}: {incident.reason}", about)
            case "repaired":
                self._repaired_messages += incident.messages
                self._remember(
                    "repaired", about, f"the node replaced {counted(incident.messages, 'message')} in {incident.path}"
                )
                self._log.warn(
                    f"JetStream repaired {incident.path} of {name}: {counted(incident.messages, 'message')} replaced",
                    about,
                )
            case "lost":
                self._remember("lost", about, f"no replica could read {counted(incident.messages, 'message')}")
                self._report_loss(group, incident)
            case "replicas_differ":
                self._log.error(
                    f"JetStream replicas of {name} differ at entry {incident.index}, and no majority agrees", about
                )
            case "stopped":
                self._log.error(
                    f"JetStream stopped its replica of {name}, which cannot apply entry {incident.index}: "
                    f"{incident.reason}. Run the release of the other nodes, or the one that wrote the store",
                    about,
                )
            case "unsynced_tail":
                self._log.warn(
                    f"JetStream {name} may have lost its last acknowledged messages: "
                    "it has a sync interval, and the node was not stopped cleanly",
                    about,
                )
            case "recovered":
                self._recoveries += 1
                source = f"the best remaining copy, at entry {incident.last}" if incident.last else "an empty copy"
                self._log.error(
                    f"JetStream {name} lost its quorum and resumes from {source}; later writes may be lost", about
                )
                self._remember("recovered", about, f"it resumed from {source}")
                self._advise_recovery(group, incident.last)

    def _remember(self, kind: str, about: About, text: str) -> None:
        self.recent.append(reports.Incident(kind, reports.StreamName(about.account, about.stream), text, time.time()))

    def _report_loss(self, group: int, incident: Incident) -> None:
        self._lost_messages += incident.messages
        self._log.error(
            f"JetStream {self._name(group)} lost {counted(incident.messages, 'message')} that no replica can read, "
            f"from sequence {incident.ranges[0].first} to {incident.ranges[-1].last}",
            self._about(group),
        )
        if incident.is_leader and group in self._registry.by_group:
            account, stream = self._registry.by_group[group]
            lost = advisories.messages_lost(account.name, stream.name, count=incident.messages, ranges=incident.ranges)
            self._advise(account.number, lost)

    def _advise_recovery(self, group: int, last: int) -> None:
        server = self._nodes.local.name
        if group in self._registry.by_group:
            account, stream = self._registry.by_group[group]
            self._advise(
                account.number, advisories.stream_recovered(account.name, stream.name, server=server, last=last)
            )
        for account in self._registry.accounts.values() if group == META else ():
            if account.is_system:
                self._advise(account.number, advisories.meta_recovered(server=server, last=last))

    def _about(self, group: int) -> About:
        if group not in self._registry.by_group:
            return About()
        account, stream = self._registry.by_group[group]
        return About(account.name, stream.name)

    def _name(self, group: int) -> str:
        if group not in self._registry.by_group:
            return "meta group" if group == META else f"group {group}"
        account, stream = self._registry.by_group[group]
        return f"stream '{account.name} > {stream.name}'"
