"""The `HEALTHZ`, `RAFTZ` and `JSZ` endpoints, and the statistics for the routers."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.monitoring import healthz, jsz, raftz
from services.jetstream_node.monitoring.collector import StatsCollector
from services.jetstream_node.monitoring.health import HealthMonitor
from services.jetstream_node.monitoring.incidents import IncidentReporter
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.streams.registry import Account
from services.jetstream_node.streams.settings import NodeSettings
from services.shared.engine.streams import META
from services.shared.system.requests import Endpoint, EndpointError
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json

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

    async def summary(self) -> JsonObject:
        """Return the configuration and usage totals that the routers include in their own reports."""
        totals, meta = await self._collector.totals(), await self._collector.meta()
        return {
            "config": jsz.build_config(self._settings),
            "stats": jsz.build_stats(self._accounts.values(), totals, has_meta_group=bool(meta)),
            **({"meta": meta} if meta else {}),
            "limits": jsz.build_limits(self._settings.options),
        }

    async def prepare(self, name: str, subject: str, body: bytes, *, server_id: str) -> Endpoint:
        """Collect the data that an endpoint needs and return its synchronous handler. Raise WorkerBlockedError."""
        if name == "HEALTHZ":
            health = await self._health.state(with_replicas=not _is_probe(body))
            return Endpoint(
                lambda request: healthz.build_healthz(
                    request.options,
                    self._accounts.values(),
                    health=health,
                    is_leader=self._leaders.is_leader,
                ),
                kind="HealthzEventOptions",
                field_types=healthz.FIELDS,
            )
        return await self._health.unless_blocked(partial(self._prepare_report, name, subject, body, server_id))

    async def _prepare_report(self, name: str, subject: str, body: bytes, server_id: str) -> Endpoint:
        if name == "RAFTZ":
            context, groups = self._collector.context, await self._collector.groups()
            return Endpoint(
                lambda request: (
                    raftz.build_raftz(context, groups, request.options, local_id=self._leaders.local_id)
                    if context
                    else {}
                ),
                kind="RaftzEventOptions",
                field_types=raftz.FIELDS,
            )
        stats = await self._collector.stats(details=b"stream" in body.lower(), consumers=b"consumer" in body.lower())
        if name == "ACCOUNT.JSZ":
            account_name = subject.split(".")[_ACCOUNT_TOKEN]
            return Endpoint(
                lambda request: self._account_jsz(account_name, stats, request.options),
                kind="JszEventOptions",
                field_types=jsz.FIELDS,
            )
        return Endpoint(
            lambda request: self._jsz(server_id, stats, request.options), kind="JszEventOptions", field_types=jsz.FIELDS
        )

    def _jsz(self, server_id: str, stats: jsz.StreamStats, options: Mapping[str, Any]) -> JsonObject | None:
        """Build the `JSZ` response. Return None if `leader_only` is set and this node is not the meta leader."""
        if options.get("leader_only") and not self._leaders.is_leader(META):
            return None
        page = jsz.build_jsz(
            self._settings, self._accounts.values(), stats, options, server_id=server_id, now_ns=time.time_ns()
        )
        return page | (
            {"incidents": counters} if (counters := self._incidents.counters(self._settings.directory)) else {}
        )

    def _account_jsz(self, name: str, stats: jsz.StreamStats, options: Mapping[str, Any]) -> JsonObject:
        """Build the `JSZ` response for one account."""
        account = next((candidate for candidate in self._accounts.values() if candidate.name == name), None)
        if account is None:
            raise EndpointError(f'account "{name}" not found')
        if account.limits is None:
            raise EndpointError(f'account "{name}" not jetstream enabled')
        # Unlike in the server-wide `JSZ`, `consumer` does not imply `streams`.
        wants_streams = bool(options.get("streams"))
        return jsz.build_account_detail(account, stats, options, streams=wants_streams, now_ns=time.time_ns())


def _is_probe(body: bytes) -> bool:
    with suppress(InvalidJsonError):  # the endpoint rejects a malformed body
        return healthz.is_local(decode_json(body, JsonObject))
    return False
