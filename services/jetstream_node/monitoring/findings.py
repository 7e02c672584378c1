"""Finds what is wrong with this node's streams and their backups, without describing the healthy ones."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from itertools import compress
from operator import not_
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.monitoring.incidents import IncidentReporter
from natsfleet.jetstream_node.monitoring.survey import Surveyor
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.schema.info import Origins
from natsfleet.jetstream_node.storage.directory import list_quarantined
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.system import reports
from natsfleet.shared.system.jetstream_status import Source
from natsfleet.shared.system.reports import AccountBackup

if TYPE_CHECKING:
    from natsfleet.jetstream_node.monitoring.unsent import UnsentFinder
    from natsfleet.jetstream_node.storage.worker_client import WorkerClient

LISTED_MAX: Final = 100
"""The limit on the degraded streams, and that on the damaged ones."""
BACKUPS_LISTED_MAX: Final = 1000
OVERDUE_INTERVALS: Final = 1.5
"""A run may take longer than the previous one, so a backup is not overdue after exactly one interval."""
INCIDENT_S: Final = 3600
"""How long a repair, a loss or a recovery is reported."""


def list_backup_ages(
    accounts: Iterable[Account], machine: MetaStateMachine, *, interval_s: float, now_s: float
) -> list[AccountBackup]:
    """Return the oldest backups. `interval_s` is 0 if none are expected."""
    ages = []
    for account in accounts:
        last_s = machine.backups.get(account.name)
        if account.streams and account.limits is not None and (last_s is not None or interval_s):
            first = next(iter(account.streams.values()))
            age_s = max(now_s - (last_s or datetime.fromisoformat(first.created).timestamp()), 0)
            is_overdue = 0 < interval_s * OVERDUE_INTERVALS < age_s
            ages.append(AccountBackup(account.name, age_s, has_backup=last_s is not None, is_overdue=is_overdue))
    return sorted(ages, key=lambda each: -each.age_s)[:BACKUPS_LISTED_MAX]


def list_sources(origins: Origins) -> list[Source]:
    """Return a stream's mirror or its sources."""
    infos = [origins.mirror] if origins.mirror else origins.sources
    return msgspec.convert(msgspec.to_builtins(infos), list[Source])


class Inspector:
    """Collects the `findings` of a `GROUPZ` report."""

    def __init__(
        self,
        registry: Registry,
        nodes: Membership,
        leaders: LeaderTracker,
        info_builder: InfoBuilder,
        incidents: IncidentReporter,
        surveyor: Surveyor,
        settings: NodeSettings,
    ) -> None:
        self._registry = registry
        self._nodes = nodes
        self._leaders = leaders
        self._info_builder = info_builder
        self._incidents = incidents
        self._surveyor = surveyor
        self._settings = settings
        self._unsent: UnsentFinder | None = None

    def list_surveyed(self) -> reports.Findings:
        """Return the findings of the last survey, which cost nothing."""
        result = self._surveyor.result
        is_stalled = [bool(each.status.trend and each.status.trend.concern == "stalled") for each in result.troubled]
        return reports.Findings(
            stalled=list(compress(result.troubled, is_stalled)),
            lagging=list(compress(result.troubled, map(not_, is_stalled))),
            near_limits=result.near_limits,
            stuck_letters=result.stuck_letters,
            clock=result.clock,
        )

    def list_harms(self) -> list[reports.Harm]:
        return self._surveyor.harms.report(time.time())

    def list_waits(self) -> list[reports.ConsumerWait]:
        return self._surveyor.result.waits

    def is_account_removed(self, group: int) -> bool:
        registered = self._registry.by_group.get(group)
        return registered is not None and registered[0].is_removed

    def unhealthy_s(self, group: int) -> float:
        return self._incidents.unhealthy_s(group)

    async def inspect(self, unhealthy: Mapping[int, str]) -> reports.Findings:
        """Return all findings. `unhealthy` has the groups whose local replica has a problem."""
        degraded, now_s = self._list_degraded(unhealthy), time.time()
        return replace(
            self.list_surveyed(),
            degraded=degraded[:LISTED_MAX],
            degraded_total=len(degraded),
            silent_sources=await self._list_silent_sources(now_s),
            incidents=[each for each in self._incidents.recent if each.time_s > now_s - INCIDENT_S],
            damaged=[name for group in self._incidents.damaged_groups[:LISTED_MAX] if (name := self._name(group))],
            quarantined=len(list_quarantined(self._settings.directory)),
        )

    async def list_unsent(self, store: WorkerClient) -> list[reports.UnsentMessages]:
        if self._unsent is None:
            from natsfleet.jetstream_node.monitoring.unsent import UnsentFinder  # Lazy import: only a site needs it.

            self._unsent = UnsentFinder(store, self._registry, self._leaders, domain=self._settings.domain)
        return await self._unsent.find()

    def list_backups(self, machine: MetaStateMachine) -> list[reports.AccountBackup]:
        interval_s = self._settings.backup_interval_ns / 1e9
        return list_backup_ages(self._registry.accounts.values(), machine, interval_s=interval_s, now_s=time.time())

    def _name(self, group: int) -> reports.StreamName | None:
        if group not in self._registry.by_group:
            return None
        account, stream = self._registry.by_group[group]
        return reports.StreamName(account.name, stream.name)

    def _list_degraded(self, unhealthy: Mapping[int, str]) -> list[reports.StreamName]:
        """Return the streams that may lack a replica, starting with those that have the smallest share of theirs."""
        online, found = {node.node_id for node in self._nodes.online_nodes()}, list[tuple[float, str, str]]()
        for group, (account, stream) in self._registry.by_group.items():
            peers = stream.assignment.peers
            if group in unhealthy or stream.assignment.lacks_peers or not online.issuperset(stream.assignment.hosts):
                working = len(online.intersection(peers)) - (group in unhealthy)
                found.append((working / max(len(peers), 1), account.name, stream.name))
        return [reports.StreamName(account, stream) for _, account, stream in sorted(found)]

    async def _list_silent_sources(self, now_s: float) -> list[reports.SilentSource]:
        silent = list[reports.SilentSource]()
        streams = self._registry.by_group.values()
        for account, stream in [each for each in streams if each[1].config.mirror or each[1].config.sources]:
            if self._leaders.is_leader(stream.group) and len(silent) < reports.SITES_MAX:
                with suppress(ApiError):  # deleted concurrently
                    silent += [
                        reports.SilentSource(
                            reports.StreamName(account.name, stream.name),
                            f"{source.name} {source.external.api}".strip(),
                            source.problem,
                            now_s - source.active / 1e9 if source.active >= 0 else 0,
                            source.site,
                        )
                        for source in list_sources(await self._info_builder.origins(stream))
                        if source.problem
                    ]
        return silent[: reports.SITES_MAX]
