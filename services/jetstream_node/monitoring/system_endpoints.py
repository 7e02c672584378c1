"""Serves JetStream monitoring requests in the system account and publishes statistics to the node's routers."""

from __future__ import annotations

import itertools
import json
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
import trio
from msgspec.structs import replace

from services.jetstream_node.api.maintenance import Maintenance, MaintenanceRequest
from services.jetstream_node.cluster.info import build_meta_info, format_stream_group_name
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.consumers.config import build_consumer_config
from services.jetstream_node.monitoring import healthz, jsz, raftz
from services.jetstream_node.monitoring.groupz import GroupReporter, GroupzOptions
from services.jetstream_node.monitoring.health import HealthMonitor
from services.jetstream_node.replicas.stream_info import InfoBuilder
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.storage.stream_store import StreamStore
from services.jetstream_node.streams.registry import Account, Consumer, Stream
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.engine.events import Delivery
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.engine.operations import Counters
from services.shared.engine.streams import META
from services.shared.process.role_plan import Identity
from services.shared.system.encoding import encode_response
from services.shared.system.jetstream_endpoints import STREAM_ENDPOINTS
from services.shared.system.requests import Endpoint, EndpointError, SystemServices, server_subjects
from services.shared.system.server_info import ServerInfo
from services.shared.wire.internal_subjects import JETSTREAM_STATS
from services.shared.wire.json_text import encode_json

STATS_INTERVAL_S: Final = 1.0
"""Interval between statistics updates to the routers."""
_ACCOUNT_TOKEN: Final = 3
_FLEET_ENDPOINTS: Final = ("GROUPZ", "MAINTENANCE")


class SystemEndpoints:
    """This node's JetStream endpoints under `$SYS.REQ`. `nodes` returns the IDs of the meta group's members."""

    def __init__(
        self,
        engine: ForwardingEngine,
        accounts: Mapping[int, Account],
        store: StreamStore,
        *,
        node_info: jsz.NodeInfo,
        info_builder: InfoBuilder,
        leaders: LeaderTracker,
        nodes: Callable[[], Collection[int]],
        info: ServerInfo,
        health: HealthMonitor,
        reporter: GroupReporter,
        maintenance: Maintenance,
    ) -> None:
        self._engine = engine
        self._accounts = accounts
        self._store = store
        self._node_info = node_info
        self._info_builder = info_builder
        self._leaders = leaders
        self._nodes = nodes
        self._health = health
        self._reporter = reporter
        self._maintenance = maintenance
        self._services = SystemServices(info, wall_ns=time.time_ns, next_seq=itertools.count(1).__next__)
        self._subjects: list[tuple[str, str]] = []

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Publish statistics periodically and run request handlers."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            while self._system is not None:
                await self.publish_stats()
                await trio.sleep(STATS_INTERVAL_S)

    def apply_settings(self, settings: JetStreamOptions, *, memory_bytes: int, file_bytes: int) -> None:
        """Update the reported settings and limits."""
        self._node_info = replace(self._node_info, settings=settings, memory_bytes=memory_bytes, file_bytes=file_bytes)

    def set_identity(self, identity: Identity) -> None:
        """Subscribe under this server ID. The ID changes when a separately started router restarts."""
        if (system := self._system) is None or (self._subjects and identity.server_id == self._services.info.id):
            return
        self._services.info = replace(self._services.info, id=identity.server_id, name=identity.server_name)
        self._node_info = replace(self._node_info, server_id=identity.server_id)
        subjects = [
            (server_subject, name)
            for name in STREAM_ENDPOINTS
            for server_subject in server_subjects(identity.server_id, name)
        ]
        subjects += [(f"$SYS.REQ.SERVER.{identity.server_id}.{name}", name) for name in _FLEET_ENDPOINTS]
        self._subjects = [*subjects, ("$SYS.REQ.ACCOUNT.*.JSZ", "ACCOUNT.JSZ")]
        for tag, (subject, _) in enumerate(self._subjects):
            self._engine.unsubscribe(tag)
            self._engine.subscribe(account=system, subject=subject.encode(), tag=tag)

    def on_message(self, event: Delivery) -> None:
        """Handle the request in a `deliver` event. Requests without a reply subject are ignored."""
        if event.reply:
            self._nursery.start_soon(self._handle, event)

    async def _handle(self, event: Delivery) -> None:
        tag, number, subject, reply = event.tag, event.account, event.subject, event.reply
        headers, body = event.headers, event.payload
        name = self._subjects[tag][1]
        text: bytes | None
        if name in _FLEET_ENDPOINTS:
            text = await self._handle_fleet_endpoint(name, body or b"{}")
        else:
            text = self._services.handle(
                await self._prepare_endpoint(name, subject.decode(errors="replace"), body), body
            )
        if text is None:
            return
        response = encode_response(text, request_headers=headers) if headers else {"headers": b"", "body": text}
        self._engine.publish([(number, reply, b"", len(response["headers"]), response["headers"] + response["body"])])

    async def _handle_fleet_endpoint(self, name: str, body: bytes) -> bytes:
        try:
            if name == "MAINTENANCE":
                return self._services.data_response(
                    await self._maintenance.run(msgspec.json.decode(body, type=MaintenanceRequest))
                )
            report = await self._reporter.report(msgspec.json.decode(body, type=GroupzOptions))
        except (ApiError, ValueError, RecursionError) as error:
            return self._services.status_response(str(error))
        return self._services.data_response(msgspec.to_builtins(report))

    async def _prepare_endpoint(self, name: str, subject: str, body: bytes) -> Endpoint:
        """Collect the data that an endpoint needs and return its synchronous handler."""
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
        if name == "RAFTZ":
            context, groups = self._info_builder.context, await self._groups()
            return Endpoint(
                lambda request: (
                    raftz.build_raftz(context, groups, request.options, local_id=self._leaders.local_id)
                    if context
                    else {}
                ),
                kind="RaftzEventOptions",
                field_types=raftz.FIELDS,
            )
        stats = await self._collect_stats(details=b"stream" in body.lower(), consumers=b"consumer" in body.lower())
        if name == "ACCOUNT.JSZ":
            account_name = subject.split(".")[_ACCOUNT_TOKEN]
            return Endpoint(
                lambda request: self._account_jsz(account_name, stats, request.options),
                kind="JszEventOptions",
                field_types=jsz.FIELDS,
            )
        return Endpoint(
            lambda request: self._jsz(stats, request.options), kind="JszEventOptions", field_types=jsz.FIELDS
        )

    async def _groups(self) -> list[raftz.Group]:
        """Return the meta group and the replicated stream groups on this node."""
        context = self._info_builder.context
        if context is None:
            return []
        names = {META: (context.system_account, raftz.META_NAME)}
        for account in self._accounts.values():
            for stream in account.streams.values():
                if self._leaders.local_id in stream.assignment.hosts and len(stream.assignment.hosts) > 1:
                    names[stream.group] = account.name, format_stream_group_name(stream.config, stream.group)
        groups = []
        for number, (account_name, name) in names.items():
            with suppress(ApiError):  # deleted concurrently, or not open yet
                view = await self._store.raft_status(number)
                since_ns = self._leaders.since_ns(number)
                groups.append(raftz.Group(account=account_name, name=name, status=view, since_ns=since_ns))
        return groups

    def _jsz(self, stats: jsz.StreamStats, options: Mapping[str, Any]) -> dict[str, Any] | None:
        """Build the `JSZ` response. Return None if `leader_only` is set and this node is not the meta leader."""
        if options.get("leader_only") and not self._leaders.is_leader(META):
            return None
        page = jsz.build_jsz(self._node_info, self._accounts.values(), stats, options, now_ns=time.time_ns())
        return page | ({"incidents": counters} if (counters := self._health.counters()) else {})

    def _account_jsz(self, name: str, stats: jsz.StreamStats, options: Mapping[str, Any]) -> dict[str, Any]:
        """Build the `JSZ` response for one account."""
        account = next((candidate for candidate in self._accounts.values() if candidate.name == name), None)
        if account is None:
            raise EndpointError(f'account "{name}" not found')
        if account.limits is None:
            raise EndpointError(f'account "{name}" not jetstream enabled')
        # Unlike in the server-wide `JSZ`, `consumer` does not imply `streams`.
        wants_streams = bool(options.get("streams"))
        return jsz.build_account_detail(account, stats, options, streams=wants_streams, now_ns=time.time_ns())

    async def _collect_stats(self, *, details: bool = False, consumers: bool = False) -> jsz.StreamStats:
        """Collect the state of the local streams. With `details`, include cluster and source info."""
        streams, consumer_views, clusters, sources = {}, {}, {}, {}
        standalone_info = {"leader": self._node_info.leader}
        if not details and not consumers:
            streams = {int(group): info for group, info in (await self._store.operate(Counters())).items()}
        for account in self._accounts.values() if details or consumers else ():
            for stream in list(account.streams.values()):
                if self._leaders.local_id not in stream.assignment.hosts:
                    continue
                try:
                    streams[stream.group] = await self._store.query(stream.group, {"info": {}})
                    clusters[stream.group] = (await self._info_builder.cluster_info(stream)).get(
                        "cluster", standalone_info
                    )
                    sources[stream.group] = await self._info_builder.source_info(stream)
                    if consumers:
                        consumer_views[stream.group] = await self._consumers(stream)
                except ApiError:
                    continue  # deleted concurrently
        return jsz.StreamStats(
            streams=streams,
            consumers=consumer_views,
            clusters=clusters,
            sources=sources,
            meta=await self._meta(),
            led={group for group in streams if self._leaders.is_leader(group)},
        )

    async def _consumers(self, stream: Stream) -> list[dict[str, Any]]:
        """Return the state and cluster info of a stream's consumers."""
        views: list[dict[str, Any]] = (await self._store.query(stream.group, {"consumers": {}}))["consumers"]
        for view in views:
            consumer = Consumer(view["name"], build_consumer_config(view["config"]), view["created"])
            view |= await self._info_builder.cluster_info(stream, consumer)
        return views

    async def _meta(self) -> Mapping[str, Any]:
        """Return the meta group info. Empty on a standalone node."""
        context = self._info_builder.context
        if context is None:
            return {}
        try:
            return build_meta_info(context, await self._store.raft_status(META), nodes=self._nodes())
        except ApiError:
            return {}  # not a member yet

    @property
    def _system(self) -> int | None:
        return next((number for number, account in self._accounts.items() if account.is_system), None)

    async def publish_stats(self) -> None:
        """Publish the current JetStream statistics to the node's routers."""
        if (system := self._system) is None:
            return
        node_info, accounts = self._node_info, self._accounts.values()
        stats = await self._collect_stats()
        payload = encode_json(
            {
                "config": jsz.build_config(node_info),
                "stats": jsz.build_stats(accounts, stats),
                **({"meta": stats.meta} if stats.meta else {}),
                "limits": jsz.build_limits(node_info.settings),
            }
        )
        self._engine.publish([(system, JETSTREAM_STATS.encode(), b"", 0, payload)])


def _is_probe(body: bytes) -> bool:
    with suppress(ValueError, AttributeError, RecursionError):  # the endpoint rejects a malformed body
        return healthz.is_local(json.loads(body))
    return False
