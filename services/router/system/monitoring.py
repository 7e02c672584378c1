"""Connects the monitoring endpoints, which are loaded on first use, to the router's state."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.connections.history import ClosedRing, RecentFailures
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.events import SystemEvents
from natsfleet.router.system.harms import RouterHarms
from natsfleet.router.system.requests import STATSZ, ReloadRequests
from natsfleet.router.system.role_counts import InternalErrorCounts, LongStepCounts
from natsfleet.router.system.sender import Sender, unique_id
from natsfleet.router.system.topology import Topology
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.views import AccountView
from natsfleet.shared.process.control import ReloadOutcome, ReloadRejections
from natsfleet.shared.process.role_plan import RolePlan
from natsfleet.shared.process.steps import run_at_once
from natsfleet.shared.process.usage_reports import ReportedUsage
from natsfleet.shared.system.jetstream_status import parse_jetstream_summary
from natsfleet.shared.system.server_info import ServerBlock

if TYPE_CHECKING:
    from natsfleet.router.monitoring.counters import Counters
    from natsfleet.router.monitoring.endpoints import RouterEndpoints
    from natsfleet.router.monitoring.routers.siblings import Siblings
    from natsfleet.router.monitoring.sources import MonitoringSources, ProfilezOptions
    from natsfleet.router.system.profile_requests import ProfileRequests
    from natsfleet.shared.system.requests import Requester


class Monitoring:
    """Holds the history and the counters that the endpoints report. `request_reload` asks the supervisor for a reload.

    `events` returns the router's events, which in turn publish the statistics from here.
    """

    def __init__(
        self,
        plan: RolePlan,
        core: RouterCore,
        topology: Topology,
        client: SystemClient,
        nursery: trio.Nursery,
        *,
        sender: Sender,
        events: Callable[[], SystemEvents],
        request_reload: Callable[[int], None],
    ) -> None:
        self._plan = plan
        self._core = core
        self._topology = topology
        self._system_client = client
        self._nursery = nursery
        self._sender = sender
        self._events = events
        self._reloads = ReloadRequests(request_reload)
        self._active_options = plan.options, plan.started_ns
        self._endpoints: RouterEndpoints | None = None
        self._profiles: ProfileRequests | None = None
        self._siblings: Siblings | None = None
        self.ring = ClosedRing(plan.options.max_closed_clients)
        self.failures = RecentFailures()
        self.harms = RouterHarms(core)
        self.internal_errors = InternalErrorCounts(plan, self.harms)
        self.long_steps = LongStepCounts(plan)
        self.separate_usage = ReportedUsage()
        self.rejections = ReloadRejections()
        self.jetstream_stats = b"{}"
        """The latest report of this node's JetStream role."""

    def reload(self, options: Options, *, loaded_ns: int) -> None:
        self.ring.resize(options.max_closed_clients)
        self._active_options = options, loaded_ns
        if self._endpoints is not None:
            self._endpoints.reload(options, loaded_ns)

    def change_accounts(self, options: Options, *, loaded_ns: int) -> None:
        self._active_options = options, loaded_ns
        if self._endpoints is not None:
            self._endpoints.change_accounts(options, loaded_ns)

    def attach_siblings(self, siblings: Siblings) -> None:
        """Include the node's other routers in responses, and in the events if this router publishes them."""
        self._siblings = siblings
        if (events := self._events()).is_primary:
            events.node_wide = partial(self._node_wide, self._sources())

    def _node_wide(self, sources: MonitoringSources, name: str, view: AccountView) -> AccountView:
        """Add the siblings' polled traffic and their current number of clients."""
        connections = view.connections + self._core.counts.siblings.total[name].clients
        return replace(sources.node_wide(name, view), connections=connections)

    def count_locally(self) -> Counters:
        """Return this router's counters, without those of its siblings."""
        from natsfleet.router.monitoring.counters import Counters

        local = replace(self._sources(), siblings=tuple)
        return Counters.from_engine(
            local.totals(), local.accounts(), self.failures.logins(time.time()), self.harms.report()
        )

    def on_reload_outcome(self, outcome: ReloadOutcome) -> None:
        """Send the result of a config reload to its requester."""
        requester = self._reloads.complete(outcome.request_id)
        if requester is not None:
            self._system_client.publish(
                account=requester.number,
                subject=requester.reply,
                body=self.load_endpoints().encode_reload_result(outcome.error),
            )

    def encode_statsz(self) -> bytes:
        from natsfleet.shared.system.requests import ANONYMOUS

        response = run_at_once(self.load_endpoints().handle(STATSZ, b"", requester=ANONYMOUS))
        assert response is not None, "an unfiltered request must match this server"
        return response

    def build_account_stats(self, name: str, view: AccountView, leafnodes: int, server: ServerBlock) -> Struct:
        from natsfleet.router.monitoring.pages.accstatz import connections_event

        return connections_event(
            view,
            name=name,
            label=self._core.connect_handler.config.directory.label(name),
            leafnodes=leafnodes,
            event_id=unique_id(),
            now_ns=time.time_ns(),
            server=server,
        )

    def _start_profile(self, requester: Requester, options: ProfilezOptions) -> None:
        # Lazy import: only needed for PROFILEZ.
        from natsfleet.router.system.profile_requests import ProfileRequests

        if self._profiles is None:
            self._profiles = ProfileRequests(self._nursery, self._respond, log=self._core.log)
        self._profiles.start(requester, options)

    def _respond(self, requester: Requester, data: object) -> None:
        self._system_client.publish(
            account=requester.number, subject=requester.reply, body=self.load_endpoints().encode_response(data)
        )

    def load_endpoints(self) -> RouterEndpoints:
        if self._endpoints is not None:
            return self._endpoints
        # Lazy import: loaded on the first monitoring request.
        from natsfleet.router.monitoring.endpoints import RouterEndpoints

        self._endpoints = RouterEndpoints(self._plan, self._sources(), next_seq=self._sender.next_seq)
        self._endpoints.reload(*self._active_options)
        return self._endpoints

    def _sources(self) -> MonitoringSources:
        from natsfleet.router.monitoring.sources import MonitoringSources

        events = self._events()
        return MonitoringSources(
            server_id=self._plan.identity.server_id,
            engine=self._core.engine,
            connect_handler=self._core.connect_handler,
            numbers=self._core.numbers,
            ring=self.ring,
            failures=self.failures,
            wall_ns=time.time_ns,
            unique_id=unique_id,
            peers=self._topology.peers,
            leafnodes=self._topology.leafnodes,
            clusters=self._topology.clusters,
            known_servers=events.known.names,
            reload=self._reloads.start,
            profile=self._start_profile,
            cluster_of=events.known.cluster_of,
            unreachable_routes=self._topology.unreachable_routes,
            hub_errors=self._topology.hub_errors,
            duplicate_leafnodes=self._topology.duplicate_leafnodes,
            connected_sites=self._topology.connected_sites,
            departed_sites=self._topology.departed_sites,
            enrolment=self._topology.enrolment,
            ocsp_cache=self._topology.ocsp_cache,
            unreachable_issuers=self._topology.unreachable_issuers,
            is_lame_duck=lambda: events.is_lame_duck,
            long_steps=self.long_steps.totals,
            separate_usage=self.separate_usage,
            internal_errors=self.internal_errors.by_role,
            rejections=lambda: self.rejections,
            harms=self.harms.report,
            counts=self._core.counts,
            stopped_servers=lambda: events.known.list_stopped(time.monotonic_ns()),
            jetstream_stats=lambda: parse_jetstream_summary(self.jetstream_stats),
            siblings=tuple if self._siblings is None else self._siblings.counters,
            count_silent_routers=int if self._siblings is None else self._siblings.count_silent,
            sibling_links=tuple if self._siblings is None else self._siblings.links,
        )
