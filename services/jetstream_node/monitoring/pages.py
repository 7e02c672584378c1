"""The `HEALTHZ`, `RAFTZ` and `JSZ` endpoints, and the statistics for the routers."""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.monitoring import jsz
from natsfleet.jetstream_node.monitoring.collector import StatsCollector
from natsfleet.jetstream_node.monitoring.health import HealthMonitor
from natsfleet.jetstream_node.monitoring.healthz import find_faults
from natsfleet.jetstream_node.monitoring.incidents import IncidentReporter
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine.operations import META
from natsfleet.shared.system.healthz import Healthz, HealthzOptions, build_healthz
from natsfleet.shared.system.jetstream_status import JetStreamSummary, JszOptions, RaftzOptions
from natsfleet.shared.system.requests import Endpoint, EndpointError, OptionsError, OptionsT, parse_request_options
from natsfleet.shared.wire.times import rfc3339

_ACCOUNT_TOKEN: Final = 3


class MonitoringPages:
    """Joins collected state with the builders of the monitoring responses."""

    def __init__(
        self,
        accounts: Mapping[int, Account],
        collector: StatsCollector,
        health: HealthMonitor,
        incidents: IncidentReporter,
        leaders: LeaderTracker,
        settings: NodeSettings,
    ) -> None:
        self._accounts = accounts
        self._collector = collector
        self._health = health
        self._incidents = incidents
        self._leaders = leaders
        self._settings = settings

    async def summary(self) -> JetStreamSummary:
        """Return the configuration and usage totals that the routers include in their own reports."""
        totals, meta = await self._collector.totals(), await self._collector.meta(is_periodic=True)
        return JetStreamSummary(
            config=jsz.build_config(self._settings),
            stats=jsz.build_stats(self._accounts.values(), totals, has_meta_group=meta is not None),
            meta=meta,
            limits=jsz.build_limits(self._settings.options),
            disk_waits=await self._collector.disk_waits(),
        )

    async def prepare(self, name: str, subject: str, body: bytes, *, server_id: str) -> Endpoint[Any]:
        """Collect the data that an endpoint needs and return its synchronous handler. Raise WorkerBlockedError."""
        if name == "HEALTHZ":
            return await self._prepare_health(_peek(body, HealthzOptions))
        return await self._health.unless_blocked(partial(self._prepare_report, name, subject, body, server_id))

    async def _prepare_health(self, wanted: HealthzOptions) -> Endpoint[HealthzOptions]:
        health, has_consumer = await self._health.state(with_replicas=not wanted.is_local), False
        if wanted.consumer and not wanted.is_local and not (health.storage or health.meta):
            has_consumer = await self._collector.has_consumer(wanted.account, wanted.stream, wanted.consumer)

        def respond(options: HealthzOptions, _: object) -> Healthz:
            accounts, node_id, now_s = self._accounts.values(), self._leaders.local_id, int(time.time())
            faults = find_faults(
                options, accounts, health=health, node_id=node_id, has_consumer=has_consumer, now_s=now_s
            )
            return build_healthz(options, faults)

        return Endpoint(respond, HealthzOptions)

    async def _prepare_report(self, name: str, subject: str, body: bytes, server_id: str) -> Endpoint[Any]:
        if name == "RAFTZ":
            groups = await self._collector.groups(_peek(body, RaftzOptions))
            return Endpoint(lambda *_: groups, RaftzOptions)
        wanted, now = _peek(body, JszOptions), rfc3339(time.time_ns())
        if name == "ACCOUNT.JSZ":
            account = subject.split(".")[_ACCOUNT_TOKEN]
            stats = await self._collector.stats(replace(wanted, account=account), now=now)
            return Endpoint(lambda *_: self._account_jsz(account, stats), JszOptions)
        # Unlike in the request for one account, `consumer` implies `streams`.
        stats = await self._collector.stats(replace(wanted, streams=wanted.streams or wanted.consumer), now=now)
        return Endpoint(lambda options, _: self._jsz(options, stats, server_id=server_id, now=now), JszOptions)

    def _jsz(self, options: JszOptions, stats: jsz.StreamStats, *, server_id: str, now: str) -> jsz.Jsz | None:
        """Build the `JSZ` response. Return None if `leader_only` is set and this node is not the meta leader."""
        if options.leader_only and not self._leaders.is_leader(META):
            return None
        incidents = self._incidents.counters(self._settings.directory)
        return jsz.build_jsz(
            self._settings, self._accounts.values(), stats, options, server_id=server_id, now=now, incidents=incidents
        )

    def _account_jsz(self, name: str, stats: jsz.StreamStats) -> jsz.AccountDetail:
        """Build the `JSZ` response for one account."""
        account = next((candidate for candidate in self._accounts.values() if candidate.name == name), None)
        if account is None:
            raise EndpointError(f'account "{name}" not found')
        if account.limits is None:
            raise EndpointError(f'account "{name}" not jetstream enabled')
        return jsz.build_account_detail(account, stats)


def _peek(body: bytes, kind: type[OptionsT]) -> OptionsT:
    """Return a request's options, or the defaults if it is malformed. The endpoint rejects it afterwards."""
    try:
        return parse_request_options(body, kind)
    except OptionsError:
        return kind()
