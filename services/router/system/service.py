"""Wire up the system account: monitoring requests, system events and closed connection history."""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.router.auth.directory import ListenerKind
from services.router.config.compiler import enabled_cluster
from services.router.connections.history import ClosedConnection, ClosedRing, RecentFailures
from services.router.lifecycle.core import RouterCore
from services.router.system.client import SystemClient
from services.router.system.events import EventSource, SystemEvents, is_event
from services.router.system.harms import RouterHarms
from services.router.system.limits.service import AccountLimits, Surroundings
from services.router.system.limits.tracker import Links, PeerLinks
from services.router.system.peer_requests import PeerRequests
from services.router.system.report_relay import RELAY_TAG
from services.router.system.requests import NO_SYSTEM_ACCOUNT, STATSZ, WAITING_MAX, ReloadRequests, SystemRequests
from services.router.system.role_counts import INTERNAL_ERRORS_TAG, LONG_STEPS_TAG, InternalErrorCounts, LongStepCounts
from services.router.system.subscriber_counts import NSUBS, NodeLayout, SubscriberCounts
from services.shared.config.options.node import Options
from services.shared.engine.events import Delivery, LatencySampled, MessageTraced, RemoteRequestAnswered, TraceReported
from services.shared.engine.handover import Admission
from services.shared.engine.views import AccountView
from services.shared.process.batches import StepQueue
from services.shared.process.control import ReloadOutcome, ReloadRejections
from services.shared.process.role_plan import LEAF_LISTENER, RolePlan
from services.shared.process.steps import run_at_once
from services.shared.process.ticks import deadline_after
from services.shared.system.events import AUTH_ERROR, Disconnection, EventClient, disconnect_event
from services.shared.system.jetstream_status import parse_jetstream_summary
from services.shared.system.server_info import ServerBlock, server_info
from services.shared.telemetry.boundary import Boundary
from services.shared.wire.base62 import to_base62
from services.shared.wire.internal_subjects import JETSTREAM_STATS
from services.shared.wire.json_text import encode_json

if TYPE_CHECKING:
    from services.router.leafnodes.connect_handler import LeafConnectHandler
    from services.router.leafnodes.registry import LeafPeer, LeafRegistry
    from services.router.monitoring.endpoints import RouterEndpoints
    from services.router.monitoring.pages.process import ProfilezOptions
    from services.router.monitoring.routers.siblings import Query, Report, Siblings
    from services.router.monitoring.sources import MonitoringSources
    from services.router.system.latency_reporter import LatencyReporter
    from services.router.system.profile_requests import ProfileRequests
    from services.router.system.site_reporter import SiteReporter
    from services.router.system.tracer import Tracer
    from services.shared.cluster.gateways.remote_clusters import RemoteClusters
    from services.shared.cluster.routes.peer import Peer
    from services.shared.system.reports import DuplicateLeafnode, EdgeSite, Enrolment, UnreachableIssuer
    from services.shared.system.requests import Requester


_ID_CHARS = 22
_JETSTREAM_STATS_TAG = (1 << 15) - 1
"""Subscription tag for statistics published by this node's JetStream role."""


class Topology(Struct, frozen=True, kw_only=True):
    """Live queries about this router's routes, leafnodes and gateways."""

    peers: Callable[[], Sequence[Peer]]
    leafnodes: Callable[[], Sequence[LeafPeer]]
    clusters: Callable[[], RemoteClusters | None]
    unreachable_routes: Callable[[], list[str]]
    hub_errors: Callable[[], list[str]]
    duplicate_leafnodes: Callable[[], list[DuplicateLeafnode]]
    connected_sites: Callable[[], list[EdgeSite]] = list
    departed_sites: Callable[[], list[EdgeSite]] = list
    enrolment: Callable[[], Enrolment | None] = lambda: None
    ocsp_cache: Callable[[], Mapping[str, object]] = dict
    unreachable_issuers: Callable[[], list[UnreachableIssuer]] = list

    def route_links(self) -> Links:
        """Return the routes to each server."""
        links: dict[str, list[int]] = {}
        for peer in self.peers():
            links.setdefault(peer.info.server_id, []).append(peer.cid)
        return links

    def gateway_links(self) -> Links:
        """Return the outbound gateway to each connected cluster."""
        if (clusters := self.clusters()) is None:
            return {}
        return {name: [gateway.cid] for name in clusters.names if (gateway := clusters.outbound(name)) is not None}


class SystemService:
    """Owns the router's `$SYS` services. `request_reload` asks the supervisor for a config reload."""

    def __init__(
        self,
        plan: RolePlan,
        core: RouterCore,
        topology: Topology,
        nursery: trio.Nursery,
        *,
        request_reload: Callable[[int], None],
    ) -> None:
        engine, connect_handler, numbers, log = core.engine, core.connect_handler, core.numbers, core.log
        self._system_client = system_client = SystemClient(engine=engine, log=log, options=plan.options.log)
        self._tracer: Tracer | None = None
        self._site_reporter: SiteReporter | None = None
        self._system_number = 0
        self._is_expiring_traces = False
        self._latency_reporter: LatencyReporter | None = None
        self._log = log
        self._info = server_info(plan.options, plan.identity)
        self._reloads = ReloadRequests(request_reload)
        self._plan = plan
        self._core = core
        self._accounts = connect_handler.config.directory.accounts
        self._engine = engine
        self._connect_handler = connect_handler
        self._numbers = numbers
        self._next_seq = partial(next, itertools.count(1))
        self._endpoints: RouterEndpoints | None = None
        self._nursery = nursery
        self._siblings: Siblings | None = None
        self._profiles: ProfileRequests | None = None
        self._active_options = plan.options, plan.started_ns
        self._topology = topology
        self.ring = ClosedRing(plan.options.max_closed_clients)
        self.failures = RecentFailures()
        self.harms = RouterHarms(core)
        self._internal_errors = InternalErrorCounts(plan, self.harms)
        self.long_steps = LongStepCounts(plan)
        self.rejections = ReloadRejections()
        self._jetstream_stats = b"{}"
        self._has_jetstream = (
            plan.options.jetstream is not None and connect_handler.config.directory.system_account is not None
        )
        self.requests = SystemRequests(
            system_client,
            numbers=numbers,
            server_id=plan.identity.server_id,
            load=self._load_endpoints,
            has_jetstream=self._has_jetstream,
            log=log,
            responses=StepQueue(nursery, name="system request", waiting_max=WAITING_MAX),
        )
        source = EventSource(
            server_id=plan.identity.server_id,
            server_block=self._server_block,
            statistics=self._encode_statsz,
            account_stats=self._account_stats,
            new_id=unique_id,
        )
        self.events = SystemEvents(
            system_client, engine=engine, numbers=numbers, source=source, now_ns=time.monotonic_ns(), log=log
        )
        self.requests.on_statsz_ping = lambda: self.events.publish_statsz(now_ns=time.monotonic_ns())

    def start(self) -> int:
        """Start serving and return the system account's number.

        Without a system account, use an internal one for role links.
        """
        name = self._connect_handler.config.directory.system_account
        number = self._system_number = self._numbers.number(name or NO_SYSTEM_ACCOUNT)
        is_first = self.events.is_primary = self._plan.router_number == 1
        if name is None:
            self._engine.install_account(number)
        self._start_peer_requests(number)
        self._internal_errors.start(self._system_client, number, self._log)
        self.long_steps.start(self._system_client, number)
        self._nursery.start_soon(self.harms.run, name="refusals")
        if is_first:
            self.requests.listen(number)
        if name is not None:
            self._subscriber_counts.listen()
            if is_first and self._has_jetstream:
                self._system_client.subscribe(account=number, subject=JETSTREAM_STATS, tag=_JETSTREAM_STATS_TAG)
            if enabled_cluster(self._plan.options) or self._plan.options.gateway is not None:
                self.requests.relay.enable(number, inbox=f"$SYS._INBOX.{unique_id()}")
            self.events.leafnode_count = lambda account: self._core.counts.local[account].leafnodes
            self.events.start(number)
            if is_first:
                self._nursery.start_soon(self._run_heartbeat, name="system events")
        self._serve_accounts()
        self._track_servers(self._accounts)
        self._limits.usage.prepare_for(self._accounts)
        self._listen_for_latency(self._accounts)
        return number

    def _start_peer_requests(self, account: int) -> None:
        core, topology, server_id = self._core, self._topology, self._plan.identity.server_id
        self.peers = peers = PeerRequests(
            self._system_client, account=account, server_id=server_id, inbox=f"$SYS._INBOX.{unique_id()}", log=core.log
        )
        surroundings = Surroundings(
            events=self.events,
            links=PeerLinks(routes=topology.route_links, gateways=topology.gateway_links),
            leafnodes=topology.leafnodes,
            respond=self._list_connections,
            flush=self.flush,
        )
        self._limits = AccountLimits(core, peers, surroundings, self._nursery)
        layout = NodeLayout(
            is_primary=self.events.is_primary,
            may_have_servers=_may_have_servers(self._plan.options),
            is_peer=lambda cid: self.requests.is_peer(cid) or any(peer.cid == cid for peer in topology.leafnodes()),
            leafnodes=topology.leafnodes,
            ask_siblings=self._count_in_siblings,
        )
        self._subscriber_counts = SubscriberCounts(core, peers, layout, self._nursery)

    def _track_servers(self, accounts: Iterable[str]) -> None:
        """Count other servers' connections once one of `accounts` has a limit, or a resolver can load one that has."""
        directory, options = self._connect_handler.config.directory, self._active_options[0]
        can_track = self.events.is_primary and directory.system_account is not None and _may_have_servers(options)
        if can_track and (directory.has_resolver or any(map(self._limits.is_limited, accounts))):
            self._limits.track_servers()

    async def wait_for_counts(self) -> None:
        """Wait, for a limited time, until the connection counts of all route peers are known."""
        await self._limits.wait_current()

    def _list_connections(self, account: str, body: bytes) -> bytes:
        from services.shared.system.requests import Requester

        return self.requests.build_response("ACCOUNT.CONNZ", body, Requester(account=account))

    async def _count_in_siblings(self, body: bytes) -> list[bytes]:
        if self._siblings is None:
            return []
        from services.router.monitoring.routers.siblings import Query

        return await self._siblings.query(Query(endpoint=NSUBS, body=body))

    async def _run_heartbeat(self) -> None:
        while True:
            due_ns = self.events.tick(now_ns=time.monotonic_ns())
            await trio.sleep_until(deadline_after(due_ns - time.monotonic_ns()))

    def flush(self, *, from_engine: bool = False) -> None:
        """Publish queued system events. Set `from_engine` only if all of them originated in the engine."""
        self._limits.flush()
        self.events.flush(now_ns=time.monotonic_ns(), wall_ns=time.time_ns(), from_engine=from_engine)

    def on_authorized(self, handover: Admission, account: str, previous_account: str) -> None:
        """Queue system events for an authorized client. `previous_account` is empty on its first CONNECT."""
        if previous_account and previous_account != account:
            self.events.account_changed(previous_account)
        self.events.client_connected(handover.cid, account, handover.metadata)

    def on_auth_error(self, client: EventClient, reason: str) -> None:
        """Count a failed login, and publish it in `client.account`."""
        self.failures.on_login_refused(client.ip, time.time())
        directory = self._connect_handler.config.directory
        if directory.system_account is not None and client.account in directory.accounts:
            failed = Disconnection(
                client=client, stopped_ns=time.time_ns(), sent=(0, 0), received=(0, 0), reason=reason
            )
            body = encode_json(disconnect_event(failed, event_id=unique_id(), server=self._server_block()))
            self._system_client.publish(account=self._numbers.number(client.account), subject=AUTH_ERROR, body=body)

    def on_leafnode_connected(self, peer: LeafPeer) -> None:
        """Queue the connect event. Flush it now for a solicited connection, which produces no engine event."""
        from services.router.leafnodes.client_details import describe_leafnode

        self.events.leafnode_connected(describe_leafnode(peer), solicited=peer.solicited)
        if peer.solicited:
            self.flush()

    def compare_sites(self, leafnodes: LeafConnectHandler) -> None:
        """If this node is a hub, start looking for the names of its sites at the other nodes."""
        if LEAF_LISTENER in self._plan.sockets:
            from services.router.system.site_lists import SiteLists

            self._nursery.start_soon(SiteLists(leafnodes, self.peers, self._log).run, name="leafnode names")

    def report_to_hub(self, registry: LeafRegistry, hub: LeafPeer) -> None:
        """Send this node's status to a hub for as long as the connection lasts."""
        if self._site_reporter is None:
            from services.router.system.site_reporter import SiteReporter  # Lazy import: only a site needs it.

            self._site_reporter = SiteReporter(
                self._info.name,
                engine=self._engine,
                registry=registry,
                peers=self.peers,
                describe_router=self._load_endpoints().describe_node,
                asks_jetstream=self._has_jetstream,
                log=self._log,
            )
            self._nursery.start_soon(self._site_reporter.run, name="site status")
        self._site_reporter.add_hub(hub)

    def on_handshake_failed(self, closed: ClosedConnection, is_harm: bool) -> None:
        """Publish the disconnect event for a client that closed before handover, and count it if it `is_harm`."""
        if is_harm:
            self.harms.on_closed(closed)
        self.events.client_disconnected(closed)
        self.flush()

    def on_service_latency(self, event: LatencySampled | RemoteRequestAnswered) -> None:
        """Handle the measurement of a latency-tracked request."""
        if isinstance(event, LatencySampled):
            self._load_latency_reporter().on_sampled(event)
        else:
            self._load_latency_reporter().on_answered(event)

    def _listen_for_latency(self, accounts: Iterable[str]) -> None:
        """Receive other servers' measurements once one of `accounts` imports a service with latency tracking."""
        imports = filter(None, map(self._connect_handler.config.imports.get, accounts))
        is_tracked = any(service.latency is not None for imported in imports for service in imported.services)
        if is_tracked and (_may_have_servers(self._plan.options) or self._plan.options.fleet.routers > 1):
            self._load_latency_reporter().listen()

    def _load_latency_reporter(self) -> LatencyReporter:
        if self._latency_reporter is None:
            from services.router.system.latency_reporter import LatencyReporter  # Lazy import: rarely used.

            config = self._connect_handler.config
            self._latency_reporter = LatencyReporter(
                self._system_client,
                None if config.directory.system_account is None else self.peers,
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
            from services.router.system.tracer import Tracer  # Lazy import: rarely used.

            self._tracer = Tracer(
                send_to_role=self._engine.send_to_peer,
                system_client=self._system_client,
                numbers=self._numbers,
                server=self._server_block,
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

    def attach_siblings(self, siblings: Siblings) -> None:
        """Include the node's other routers in responses and events."""
        self._siblings = siblings
        self._limits.attach_siblings(siblings)
        if self.events.is_primary:
            self.events.node_wide = partial(self._node_wide, self._sources())

    def _node_wide(self, sources: MonitoringSources, name: str, view: AccountView) -> AccountView:
        """Add the siblings' polled traffic and their current number of clients."""
        connections = view.connections + self._core.counts.siblings.total[name].clients
        return replace(sources.node_wide(name, view), connections=connections)

    def report(self, query: Query) -> Report:
        """Build this router's part of a response that a sibling router is aggregating."""
        from services.router.monitoring.routers.merge import Counters
        from services.router.monitoring.routers.siblings import Report
        from services.shared.system.requests import Requester

        local = replace(self._sources(), siblings=tuple)
        response = b""
        if query.endpoint == NSUBS:
            response = self._subscriber_counts.count_locally(query.body)
        elif query.endpoint:
            response = self.requests.build_response(query.endpoint, query.body, Requester(account=query.account))
        return Report(
            query.id,
            Counters.from_engine(
                local.totals(), local.accounts(), self.failures.logins(time.time()), self.harms.report()
            ),
            response,
        )

    def reload(self, options: Options, *, loaded_ns: int) -> None:
        """Apply options loaded at wall-clock time `loaded_ns`. The CONNECT handler must be updated first."""
        self._system_client.reload(options.log)
        self.ring.resize(options.max_closed_clients)
        self._serve_accounts()
        self._active_options = options, loaded_ns
        self._info = server_info(options, self._plan.identity)
        if self._endpoints is not None:
            self._endpoints.reload(*self._active_options)
        accounts = self._connect_handler.config.directory.accounts
        self._listen_for_latency(accounts)
        self._apply_limits([name for name, account in accounts.items() if self._accounts.get(name) != account])

    def change_accounts(self, names: Collection[str], options: Options, *, loaded_ns: int) -> None:
        """Apply options that differ only in these accounts. The CONNECT handler must be updated first."""
        self._serve_accounts(names)
        self._active_options = options, loaded_ns
        if self._endpoints is not None:
            self._endpoints.change_accounts(options, loaded_ns)
        self._listen_for_latency(names)
        self._apply_limits(names)

    def _apply_limits(self, changed: Collection[str]) -> None:
        self._accounts = self._connect_handler.config.directory.accounts
        self._track_servers(changed)
        self._limits.usage.prepare_for(changed)
        self._limits.apply(changed)

    def _serve_accounts(self, names: Collection[str] | None = None) -> None:
        """Enable the monitoring requests in these accounts or in all, provided there is a system account."""
        directory = self._connect_handler.config.directory
        if directory.system_account is not None:
            for account in filter(None, map(directory.accounts.get, directory.accounts if names is None else names)):
                self.requests.serve_account(self._numbers.number(account.name), is_system=account.is_system)

    def on_message(self, event: Delivery) -> None:
        """Handle a message delivered to one of the server's internal subscriptions."""
        if self.peers.on_message(event):
            return
        if event.tag == _JETSTREAM_STATS_TAG:
            self._jetstream_stats = event.payload
        elif event.tag == INTERNAL_ERRORS_TAG:
            self._internal_errors.on_message(event)
        elif event.tag == LONG_STEPS_TAG:
            self.long_steps.on_payload(event.payload)
        elif event.tag == RELAY_TAG:
            self.requests.relay.on_response(event)
        elif is_event(event.tag):
            self.events.on_message(event, now_ns=time.monotonic_ns())
        elif self._siblings is not None:
            self._nursery.start_soon(self.requests.handle_with_siblings, event, self._siblings)
        else:
            self.requests.handle(event)

    def on_reload_outcome(self, outcome: ReloadOutcome) -> None:
        """Send the result of a config reload to its requester."""
        requester = self._reloads.complete(outcome.request_id)
        if requester is not None:
            self._system_client.publish(
                account=requester.number,
                subject=requester.reply,
                body=self._load_endpoints().encode_reload_result(outcome.error),
            )

    def _server_block(self) -> ServerBlock:
        """Build the `server` object for the next system message."""
        cluster = self._connect_handler.config.templates[ListenerKind.CLIENT].cluster
        if cluster != self._info.cluster:
            self._info = replace(self._info, cluster=cluster)
        return self._info.to_block(seq=self._next_seq(), now_ns=time.time_ns())

    def _encode_statsz(self) -> bytes:
        from services.shared.system.requests import ANONYMOUS

        response = run_at_once(self._load_endpoints().handle(STATSZ, b"", requester=ANONYMOUS))
        assert response is not None, "an unfiltered request must match this server"
        return response

    def _account_stats(self, name: str, view: AccountView, leafnodes: int, server: ServerBlock) -> Struct:
        from services.router.monitoring.pages.accstatz import connections_event

        return connections_event(
            view,
            name=name,
            label=self._connect_handler.config.directory.label(name),
            leafnodes=leafnodes,
            event_id=unique_id(),
            now_ns=time.time_ns(),
            server=server,
        )

    def _start_profile(self, requester: Requester, options: ProfilezOptions) -> None:
        # Lazy import: only needed for PROFILEZ.
        from services.router.system.profile_requests import ProfileRequests

        if self._profiles is None:
            self._profiles = ProfileRequests(self._nursery, self._respond, log=self._log)
        self._profiles.start(requester, options)

    def _respond(self, requester: Requester, data: object) -> None:
        self._system_client.publish(
            account=requester.number, subject=requester.reply, body=self._load_endpoints().encode_response(data)
        )

    def _load_endpoints(self) -> RouterEndpoints:
        if self._endpoints is not None:
            return self._endpoints
        # Lazy import: loaded on the first monitoring request.
        from services.router.monitoring.endpoints import RouterEndpoints

        self._endpoints = RouterEndpoints(self._plan, self._sources(), next_seq=self._next_seq)
        self._endpoints.reload(*self._active_options)
        return self._endpoints

    def _sources(self) -> MonitoringSources:
        from services.router.monitoring.sources import MonitoringSources

        return MonitoringSources(
            server_id=self._plan.identity.server_id,
            engine=self._engine,
            connect_handler=self._connect_handler,
            numbers=self._numbers,
            ring=self.ring,
            failures=self.failures,
            wall_ns=time.time_ns,
            unique_id=unique_id,
            peers=self._topology.peers,
            leafnodes=self._topology.leafnodes,
            clusters=self._topology.clusters,
            known_servers=self.events.known.names,
            reload=self._reloads.start,
            profile=self._start_profile,
            cluster_of=self.events.known.cluster_of,
            unreachable_routes=self._topology.unreachable_routes,
            hub_errors=self._topology.hub_errors,
            duplicate_leafnodes=self._topology.duplicate_leafnodes,
            connected_sites=self._topology.connected_sites,
            departed_sites=self._topology.departed_sites,
            enrolment=self._topology.enrolment,
            ocsp_cache=self._topology.ocsp_cache,
            unreachable_issuers=self._topology.unreachable_issuers,
            is_lame_duck=lambda: self.events.is_lame_duck,
            long_steps=self.long_steps.totals,
            internal_errors=self._internal_errors.by_role,
            rejections=lambda: self.rejections,
            harms=self.harms.report,
            counts=self._core.counts,
            stopped_servers=lambda: self.events.known.list_stopped(time.monotonic_ns()),
            jetstream_stats=lambda: parse_jetstream_summary(self._jetstream_stats),
            siblings=tuple if self._siblings is None else self._siblings.counters,
            sibling_links=tuple if self._siblings is None else self._siblings.links,
        )


def _may_have_servers(options: Options) -> bool:
    return any(block is not None for block in (enabled_cluster(options), options.gateway, options.leafnodes))


def unique_id() -> str:
    """Generate a random event ID."""
    return to_base62(random.randbytes(_ID_CHARS))
