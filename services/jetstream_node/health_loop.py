"""Watches this node's replicas: their state for `/healthz`, and log lines, advisories and counters for incidents."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from services.jetstream_node import advisories
from services.jetstream_node.accounts import Books
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.showing import Showing
from services.jetstream_node.store_directory import quarantined
from services.jetstream_node.streams_loop import StreamKeeping
from services.jetstream_node.views.healthz import NodeHealth
from services.shared.engine.operations import Incident, Inspect
from services.shared.engine.streams import META
from services.shared.telemetry.log import Logger

WATCH_S: Final = 1.0
STALLED_WATCHES: Final = 5
"""A group without a leader at so many looks in a row has lost its quorum; an election takes less."""
_REASONS: Final = {
    "no_leader": "it has no leader",
    "not_voter": "this replica is not a voter yet",
    "behind": "this replica is catching up",
    "damaged": "this replica is damaged and waits to be rebuilt",
}


class Health:
    """`tell` publishes an advisory in an account. `directory` is the store."""

    def __init__(
        self, keeping: StreamKeeping, books: Books, *, hosting: Hosting, nodes: Nodes, showing: Showing,
        tell: Callable[[int, advisories.Advisory], None], directory: str, log: Logger,
    ) -> None:  # fmt: skip
        self._keeping = keeping
        self._books = books
        self._hosting = hosting
        self._nodes = nodes
        self._showing = showing
        self._tell = tell
        self._directory = directory
        self._log = log
        self._leaderless: dict[int, int] = {}
        self._recoveries = 0
        self.is_lame_duck = False
        self.defers_to_hub = False
        self.reaches_meta_leader: Callable[[], bool] = lambda: True

    async def _inspect(self) -> dict[int, str]:
        return {int(group): why for group, why in (await self._keeping.operate(Inspect())).items()}

    async def state(self, *, with_replicas: bool) -> NodeHealth:
        """The node's health. Without replicas it does not wait for the stream thread, which may be busy with the disk."""
        if not with_replicas or self.defers_to_hub:
            return NodeHealth(is_lame_duck=self.is_lame_duck)
        # Before the stream thread is asked, so that its answer covers every stream that counts as open.
        me, was_running = self._nodes.roster.own.number, self._hosting.is_running
        rows = [stream.row for _, stream in self._books.by_group.values() if me in stream.row.peers]
        faults = {row.group: self._hosting.fault(row) for row in rows}
        unhealthy = await self._inspect()
        meta = self._nodes.conflict
        if not meta and (unhealthy.get(META) == "no_leader" or not self.reaches_meta_leader()):
            meta = "JetStream has not established contact with a meta leader"
        elif not meta and (META in unhealthy or not was_running):
            meta = "JetStream is not current with the meta leader"
        streams = {
            group: fault or _REASONS[unhealthy[group]] for group, fault in faults.items() if fault or group in unhealthy
        }
        return NodeHealth(is_lame_duck=self.is_lame_duck, storage=self._keeping.failure, meta=meta, streams=streams)

    def counters(self) -> dict[str, int]:
        """What `/jsz` and the metrics show of incidents; only what is not zero."""
        found = {
            "recoveries": self._recoveries,
            "quarantined": len(quarantined(self._directory)),
            "groups_without_quorum": sum(looks >= STALLED_WATCHES for looks in self._leaderless.values()),
        }
        return {name: count for name, count in found.items() if count}

    async def run(self) -> None:
        """Reports each group that loses its quorum, once."""
        while True:
            await trio.sleep(WATCH_S)
            leaderless = [group for group, why in (await self._inspect()).items() if why == "no_leader"]
            self._leaderless = {group: self._leaderless.get(group, 0) + 1 for group in leaderless}
            for group in leaderless:
                if self._leaderless[group] == STALLED_WATCHES:
                    with suppress(Refusal):  # deleted meanwhile
                        await self._report_stall(group)

    async def _report_stall(self, group: int) -> None:
        self._log.warn(f"JetStream cluster {self._name(group)} has NO quorum, stalled")
        if group not in self._books.by_group:
            return
        account, stream = self._books.by_group[group]
        is_first = min(filter(self._nodes.is_there, stream.row.hosts), default=0) == self._nodes.roster.own.number
        cluster = (await self._showing.cluster(stream)).get("cluster", {})
        if is_first and "replicas" in cluster and "leader" not in cluster:
            self._tell(account.number, advisories.about_leader(account.name, stream.name, cluster))

    def report(self, group: int, incident: Incident) -> None:
        """Makes an incident known to the operator."""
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
        server = self._nodes.roster.own.name
        if group in self._books.by_group:
            account, stream = self._books.by_group[group]
            self._tell(account.number, advisories.stream_recovered(account.name, stream.name, server=server, last=last))
        for account in self._books.accounts.values() if group == META else ():
            if account.is_system:
                self._tell(account.number, advisories.meta_recovered(server=server, last=last))

    def _name(self, group: int) -> str:
        if group not in self._books.by_group:
            return "meta group" if group == META else f"group {group}"
        account, stream = self._books.by_group[group]
        return f"stream '{account.name} > {stream.name}'"
