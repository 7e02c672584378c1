"""Passes message traces and service latency to their reporters, which are loaded on first use."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import TYPE_CHECKING

import trio

from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.router.system.sender import Sender, unique_id
from natsfleet.router.system.topology import may_have_servers
from natsfleet.shared.engine.events import LatencySampled, MessageTraced, RemoteRequestAnswered, TraceReported
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.telemetry.boundary import Boundary

if TYPE_CHECKING:
    from natsfleet.router.system.latency_reporter import LatencyReporter
    from natsfleet.router.system.tracer import Tracer


class Measurements:
    """`system_number` is the system account's number."""

    def __init__(
        self,
        plan: RolePlan,
        core: RouterCore,
        client: SystemClient,
        peers: PeerRequests,
        nursery: trio.Nursery,
        *,
        sender: Sender,
        system_number: int,
    ) -> None:
        self._plan = plan
        self._engine = core.engine
        self._connect_handler = core.connect_handler
        self._numbers = core.numbers
        self._log = core.log
        self._system_client = client
        self._peers = peers
        self._nursery = nursery
        self._sender = sender
        self._system_number = system_number
        self._tracer: Tracer | None = None
        self._is_expiring_traces = False
        self._latency_reporter: LatencyReporter | None = None

    def on_service_latency(self, event: LatencySampled | RemoteRequestAnswered) -> None:
        """Handle the measurement of a latency-tracked request."""
        if isinstance(event, LatencySampled):
            self._load_latency_reporter().on_sampled(event)
        else:
            self._load_latency_reporter().on_answered(event)

    def listen_for_latency(self, accounts: Iterable[str]) -> None:
        """Receive other servers' measurements once one of `accounts` imports a service with latency tracking."""
        imports = filter(None, map(self._connect_handler.config.imports.get, accounts))
        is_tracked = any(service.latency is not None for imported in imports for service in imported.services)
        if is_tracked and (may_have_servers(self._plan.options) or self._plan.options.fleet.routers > 1):
            self._load_latency_reporter().listen()

    def _load_latency_reporter(self) -> LatencyReporter:
        if self._latency_reporter is None:
            from natsfleet.router.system.latency_reporter import LatencyReporter  # Lazy import: rarely used.

            config = self._connect_handler.config
            self._latency_reporter = LatencyReporter(
                self._system_client,
                None if config.directory.system_account is None else self._peers,
                numbers=self._numbers,
                nursery=self._nursery,
                server_name=config.server_name,
                new_id=unique_id,
                log=self._log,
            )
        return self._latency_reporter

    def on_message_traced(self, event: MessageTraced | TraceReported) -> None:
        """Publish a message trace event once it is complete."""
        if self._tracer is None:
            from natsfleet.router.system.tracer import Tracer  # Lazy import: rarely used.

            self._tracer = Tracer(
                send_to_role=self._engine.send_to_peer,
                system_client=self._system_client,
                numbers=self._numbers,
                server=self._sender.next_block,
                export_account=self._system_number if self._plan.options.fleet.otlp else None,
            )
        self._tracer.handle(event, now_ns=time.time_ns())
        if self._tracer.is_waiting and not self._is_expiring_traces:
            self._is_expiring_traces = True
            self._nursery.start_soon(self._expire_traces, self._tracer)

    async def _expire_traces(self, tracer: Tracer) -> None:
        while tracer.is_waiting:
            await trio.sleep(1)
            with Boundary(self._log, "a message trace"):
                tracer.expire(now_ns=time.time_ns())
        self._is_expiring_traces = False
