"""Serves JetStream monitoring requests in the system account and publishes statistics to the node's routers."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Final

import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.api.maintenance import Maintenance, MaintenanceRequest
from natsfleet.jetstream_node.monitoring.groupz import GroupReporter, GroupzOptions
from natsfleet.jetstream_node.monitoring.health import WorkerBlockedError
from natsfleet.jetstream_node.monitoring.pages import MonitoringPages
from natsfleet.jetstream_node.monitoring.streamz import StreamLister
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import IDLE_POLL_S
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.process.ticks import find_next_tick, wait_for_tick
from natsfleet.shared.system.jetstream_status import STREAM_ENDPOINTS
from natsfleet.shared.system.requests import SystemServices, encode_response, server_subjects
from natsfleet.shared.system.server_info import ServerInfo
from natsfleet.shared.system.stream_lists import StreamzOptions
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.internal_subjects import JETSTREAM_STATS
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

STATS_INTERVAL_S: Final = 1.0
"""Interval between statistics updates to the routers."""
_INLINE_BYTES_MAX: Final = 256 << 10
"""A larger response is compressed on another thread."""
_FLEET_ENDPOINTS: Final = ("GROUPZ", "MAINTENANCE", "STREAMZ")


class SystemEndpoints:
    """This node's JetStream endpoints under `$SYS.REQ`. `system` is the ID of the system account.

    `collect_counts` brings the accounts' API statistics up to date.
    """

    def __init__(
        self,
        engine: ForwardingEngine,
        system: int | None,
        info: ServerInfo,
        pages: MonitoringPages,
        reporter: GroupReporter,
        lister: StreamLister,
        maintenance: Maintenance,
        *,
        log: Logger,
        collect_counts: Callable[[], None],
    ) -> None:
        self._log = log
        self._collect_counts = collect_counts
        self._engine = engine
        self._system = system
        self._pages = pages
        self._reporter = reporter
        self._lister = lister
        self._maintenance = maintenance
        self._services = SystemServices(info, wall_ns=time.time_ns, next_seq=itertools.count(1).__next__)
        self._subjects: list[tuple[str, str]] = []
        self._published, self._repeat_at = b"", 0.0

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Publish statistics periodically and run request handlers."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            while self._system is not None:
                await self.publish_stats()
                await wait_for_tick(STATS_INTERVAL_S)

    def reload(self, info: ServerInfo) -> None:
        """Take the tags, metadata and flags of reloaded options. The identity stays as `set_identity` has left it."""
        current = self._services.info
        self._services.info = replace(info, id=current.id, name=current.name)

    def set_identity(self, identity: Identity) -> None:
        """Subscribe under this server ID. The ID changes when a separately started router restarts."""
        self._repeat_at = 0.0
        if (system := self._system) is None or (self._subjects and identity.server_id == self._services.info.id):
            return
        self._services.info = replace(self._services.info, id=identity.server_id, name=identity.server_name)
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
        """Handle the request in a delivery. Requests without a reply subject are ignored."""
        if event.reply:
            self._nursery.start_soon(self._handle, event)

    async def _handle(self, event: Delivery) -> None:
        def fail(description: str = DESCRIPTION, code: int = HTTPStatus.INTERNAL_SERVER_ERROR) -> None:
            response = self._services.status_response(description, code=code)
            self._engine.publish([Message(event.account, event.reply, response)])

        with Boundary(self._log, "a JetStream system request", on_failure=fail):
            try:
                await self._respond(event)
            except WorkerBlockedError as error:
                fail(str(error), HTTPStatus.SERVICE_UNAVAILABLE)

    async def _respond(self, event: Delivery) -> None:
        tag, account, subject, reply = event.tag, event.account, event.subject, event.reply
        headers, body = event.headers, event.payload
        name = self._subjects[tag][1]
        text: bytes | None
        if name in _FLEET_ENDPOINTS:
            text = await self._handle_fleet_endpoint(name, body or b"{}")
        else:
            self._collect_counts()
            endpoint = await self._pages.prepare(
                name, subject.decode(errors="replace"), body, server_id=self._services.info.id
            )
            text = self._services.handle(endpoint, body)
        if text is None:
            return
        encode = partial(encode_response, text, request_headers=headers)
        response = await trio.to_thread.run_sync(encode) if headers and len(text) > _INLINE_BYTES_MAX else encode()
        self._engine.publish([Message(account, reply, response["body"], headers=response["headers"])])

    async def _handle_fleet_endpoint(self, name: str, body: bytes) -> bytes:
        try:
            if name == "MAINTENANCE":
                return self._services.data_response(await self._maintenance.run(decode_json(body, MaintenanceRequest)))
            if name == "STREAMZ":
                return self._services.data_response(await self._lister.report(decode_json(body, StreamzOptions)))
            report = await self._reporter.report(decode_json(body, GroupzOptions))
        except (ApiError, InvalidJsonError) as error:
            return self._services.status_response(str(error))
        return self._services.data_response(report)

    async def publish_stats(self) -> None:
        """Publish the current JetStream statistics to the node's routers. Unchanged ones are repeated less often."""
        if (system := self._system) is None:
            return
        self._collect_counts()
        payload = encode_json(await self._pages.summary())
        if payload != self._published or trio.current_time() >= self._repeat_at:
            self._published, self._repeat_at = payload, find_next_tick(IDLE_POLL_S)
            self._engine.publish([Message(system, JETSTREAM_STATS.encode(), payload)])
