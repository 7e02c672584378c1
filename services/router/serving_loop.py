"""Runs a router: wires the parts that need an event loop, starts the loops, obeys the supervisor."""

from __future__ import annotations

import itertools
import json
import os
import random
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, assert_never

import trio
from msgspec.structs import replace

from services.router.admission.desk import Rules
from services.router.admission.directory import Listener
from services.router.admission.verdict import AwaitAccount, Undecided, Verdict
from services.router.closed_ring import Closed
from services.router.departures import update_info
from services.router.doors_loop import Doors
from services.router.events_loop import EventSink, events_loop, take_waiting
from services.router.farewell_loop import Farewell
from services.router.foundation import Foundation
from services.router.inspection_loop import Inspection, unique_id
from services.router.own_traffic import OwnTraffic
from services.router.reception import Reception
from services.router.reload import Reloader
from services.router.role_links.node_loop import OtherRoles
from services.router.rules import (
    awaits_streams,
    clustered,
    first_face,
    gatewayed,
    has_cluster_name,
    meets_servers,
)
from services.router.tracer import Tracer
from services.shared.config.options.node import Options
from services.shared.member.cluster_face import Face, shown_cluster
from services.shared.member.engine_limits import engine_limits
from services.shared.runtime.control import (
    AccountSought,
    AskReload,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    Ready,
    Reload,
    ReloadOutcome,
    SeekAccount,
    Stop,
    StreamsReady,
    TookOver,
)
from services.shared.runtime.control_loop import Order, run_control
from services.shared.runtime.resource_limits import memory_bytes
from services.shared.runtime.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    NATS_LISTENER,
    WEBSOCKET_LISTENER,
    RolePlan,
)

if TYPE_CHECKING:
    from services.router.admission.account_search_loop import AccountSearch
    from services.router.admission.directory import Directory
    from services.router.doors_loop import Porters
    from services.router.leafs.leaf_roster import LeafPeer
    from services.router.leafs.leafs_loop import LeafLoops, LeafTerms
    from services.router.service_latency import Stopwatch
    from services.shared.engine.events import (
        Delivery,
        LatencySampled,
    )
    from services.shared.engine.handover import Handover
    from services.shared.member.gateways.gateways_loop import GatewayLoops
    from services.shared.member.gateways.handshake_loop import GatewayLayers
    from services.shared.member.routes.handshake_loop import RouteLayers
    from services.shared.member.routes.membership import EngineCarrier
    from services.shared.member.routes.mesh_loop import MeshLoops
    from services.shared.member.routes.retrying import Reporting

FIRST_ROUTES_S = 0.5
"""How long clients wait at most for the routes of a starting server. They wait in the kernel, connected."""

FIRST_STREAMS_S = 10.0
"""The same for the streams of the node, so that whoever is let in finds them. Large ones may take longer to open."""

LISTENERS = {NATS_LISTENER: Listener.CLIENT, WEBSOCKET_LISTENER: Listener.WEBSOCKET}


class Serving:
    """The running half of a router."""

    def __init__(self, plan: RolePlan, channel: ControlChannel | None, foundation: Foundation) -> None:
        self.plan = plan
        self.channel = channel
        self.log = foundation.log
        self.compile = self._compile = foundation.compile
        self.templates = foundation.templates
        self.options = plan.options
        self.face = first_face(plan.options, plan.identity)
        self.cluster: MeshLoops | None = None
        self.carrier: EngineCarrier | None = None
        self.leafs: LeafLoops | None = None
        self.gateways: GatewayLoops | None = None
        self.numbers = foundation.numbers
        self.engine = foundation.engine
        self.desk = foundation.desk
        self.desk.hand_checks_to(self._decide_later)
        self.desk.wall_ns = time.time_ns
        messages = itertools.count(1)
        self._streams_ready = trio.Event()
        self.own = OwnTraffic(engine=self.engine, log=self.log, options=plan.options.log)
        tracer = Tracer(
            engine=self.engine,
            own=self.own,
            numbers=self.numbers,
            server=lambda: self.inspection.block(),
        )
        self.inspection = Inspection(
            plan, engine=self.engine, own=self.own, desk=self.desk, numbers=self.numbers,
            next_message=partial(next, messages), ask_reload=self._ask_reload, log=self.log,
        )  # fmt: skip
        self.reception = Reception(engine=self.engine, desk=self.desk, ring=self.inspection.ring, log=self.log)
        self.sink = EventSink(
            engine=self.engine, desk=self.desk, census=foundation.census, numbers=self.numbers, tracer=tracer,
            ring=self.inspection.ring, events=self.inspection.events, log=self.log,
        )  # fmt: skip
        self.sink.on_message = self._take
        self.desk.on_admitted = self._admitted
        self.reception.on_lost = self._lost
        self.sink.on_served = self._measured
        self._stopwatch: Stopwatch | None = None
        self._search: AccountSearch | None = None
        self.farewell = Farewell(engine=self.engine, desk=self.desk, log=self.log)

    def _admitted(self, handover: Handover, account: str, before: str) -> None:
        """The desk let a client into an account, who was in the account `before`, or in none."""
        if before and before != account:
            self.inspection.events.left(before)
        self.inspection.events.admitted(handover.cid, account, handover.about)

    def _leaf_joined(self, peer: LeafPeer) -> None:
        """A leaf node was let in, or a hub let us in; the second no event of the engine tells of."""
        from services.router.parties import leaf_of

        self.inspection.events.leaf_joined(leaf_of(peer), dialled=peer.solicited)
        if peer.solicited:
            self.sink.flush(reported=False)

    def _lost(self, closed: Closed) -> None:
        """A client left before the engine had it."""
        self.inspection.events.ended(closed)
        self.sink.flush(reported=False)

    def _ask_reload(self, ask_id: int) -> None:
        if self.channel is not None:
            self.channel.send(AskReload(ask_id=ask_id))

    def _measured(self, event: LatencySampled) -> None:
        """The answer of a service was timed."""
        if self._stopwatch is None:
            from services.router.service_latency import Stopwatch  # Only nodes that time services pay for it.

            name = self.desk.rules.server_name
            self._stopwatch = Stopwatch(own=self.own, server_name=name, draw_id=unique_id)
        self._stopwatch.report(event, now_ns=time.time_ns())

    async def serve(self) -> None:
        """Runs the loops until the supervisor says stop or is gone."""
        async with trio.open_nursery() as nursery:
            self.nursery = nursery
            sockets = {LISTENERS[name]: fd for name, fd in self.plan.sockets.items() if name in LISTENERS}
            self.doors = Doors(
                sockets, engine=self.engine, desk=self.desk, reception=self.reception, log=self.log, nursery=nursery
            )
            try:
                porters, layers = self.doors.prepare(self.options), self._route_layers(self.options)
                between_clusters = self._gateway_layers(self.options)
                terms = self._leaf_terms(self.options, self.desk.rules.directory)
            except ValueError as error:
                self._fail(str(error))
                return
            if self.desk.rules.directory.claimed_users:
                # Only JWTs run out.
                from services.router.endings import Endings
                from services.router.endings_loop import end_in_time

                self.desk.endings = Endings()
                nursery.start_soon(end_in_time, self.desk.endings, self.engine, self.log, name="endings")
            self._link_roles(nursery)
            if between_clusters is not None:
                self._join_gateways(nursery, between_clusters)
            if layers is not None:
                self._join_cluster(nursery, layers)
            if terms is not None:
                self._meet_leafs(nursery, terms)
            nursery.start_soon(events_loop, self.engine, self.sink, name="events")
            nursery.start_soon(self._open_doors, porters)
            if self.channel is not None:
                await run_control(self.channel, self._obey, options=self.plan.options)
                nursery.cancel_scope.cancel()
        self.engine.stop()

    def _link_roles(self, nursery: trio.Nursery) -> None:
        account = self.inspection.open(nursery)
        self.roles = OtherRoles(self.plan, self.channel, self.engine, account=account, log=self.log)
        self.roles.on_api_forwarding = self._forward_api
        self.inspection.unreachable_routes = self.roles.unreachable_routes
        if self.options.fleet.routers > 1:
            self.roles.join_siblings(nursery, self.inspection, self._cluster_changed)
        if self.roles.resolver is not None:
            self.roles.resolver.on_lookup_done = self._account_search().over
        self.inspection.requests.is_role = self.roles.links.is_role
        self.inspection.requests.is_peer = lambda cid: any(links.prefix(cid) for links in self.sink.servers)
        self.sink.servers.append(self.roles.links)
        self.roles.links.start(nursery, fail=self._fail)

    def _forward_api(self) -> None:
        from services.router.rib.api_forwarding import with_api_forwarding

        self.compile = lambda options, face: with_api_forwarding(self._compile(options, face), cluster=face.name)
        self._apply(self.compile(self.options, self.face))

    def _apply(self, rules: Rules) -> None:
        Reloader(engine=self.engine, desk=self.desk, numbers=self.numbers, pick=random.sample, log=self.log).apply(
            rules
        )

    def _take(self, event: Delivery) -> None:
        if self.roles.resolver is None or not self.roles.resolver.take(event):
            self.inspection.take(event)

    async def _open_doors(self, porters: Porters) -> None:
        """Lets clients in, after the servers that routes are configured to were dialled once and streams are open."""
        if self.cluster is not None:
            with trio.move_on_after(FIRST_ROUTES_S):
                await self.cluster.dialling.tried.wait()
        is_first_start = self.channel is not None and self.plan.incarnation == 0
        if awaits_streams(self.plan.options) and is_first_start and not self.plan.is_separate:
            with trio.move_on_after(FIRST_STREAMS_S):
                await self._streams_ready.wait()
        if clustered(self.plan.options) is not None:
            try:
                self.doors.listen()
            except OSError as error:
                self._fail(f"Error listening for clients: {os.strerror(error.errno or 0)}")
                return
        # Meanwhile another configuration may have come.
        self.doors.change(porters if self.options is self.plan.options else self.doors.prepare(self.options))
        if self.channel is not None:
            self.channel.send(Ready())

    def _fail(self, text: str) -> None:
        """Ends a router that cannot serve; trying again would not help."""
        if self.channel is not None:
            self.channel.send(Failed(text=text))
        self.nursery.cancel_scope.cancel()

    async def _obey(self, order: Order) -> None:
        match order:
            case Stop():
                take_waiting(self.engine, self.sink)
                self.inspection.events.shutdown()
                await self.farewell.stop(order.grace_ns)
                while take_waiting(self.engine, self.sink):
                    pass  # how the connections ended belongs in the log, however many they were
                self.nursery.cancel_scope.cancel()
            case LameDuck():
                self.inspection.events.lame_duck()
                self.doors.close()
                if self.leafs is not None:
                    self.leafs.retire()
                if self.cluster is not None:
                    self.cluster.retire()
                self._show(replace(self.face, leaving=True))
                self.roles.enter_lame_duck()
                self.nursery.start_soon(self._lame_duck, self.plan.options)
            case Reload():
                self._reload(order.options, loaded_ns=order.loaded_at_ns)
                self.roles.reloaded(self.options, file_read_ns=None if order.only_accounts else order.loaded_at_ns)
                if self.channel is not None:
                    self.channel.send(TookOver(loaded_at_ns=order.loaded_at_ns))
            case ReloadOutcome():
                self.inspection.reloaded(order)
                if self.roles.resolver is not None:
                    self.roles.resolver.settled(order)
            case StreamsReady():
                self._streams_ready.set()
            case AccountSought():
                self._account_search().over(order.account)
            case SeekAccount():
                return  # the resolver gets those
            case _:
                assert_never(order)

    async def _lame_duck(self, options: Options) -> None:
        await self.farewell.lame_duck(grace_ns=options.lame_duck_grace_ns, duration_ns=options.lame_duck_duration_ns)
        if self.channel is not None:
            self.channel.send(Finished())

    def _reload(self, options: Options, *, loaded_ns: int) -> None:
        try:
            rules, porters = self.compile(options, self.face), self.doors.prepare(options)
            layers, between_clusters = self._route_layers(options), self._gateway_layers(options)
            terms = self._leaf_terms(options, rules.directory)
        except ValueError as error:
            self.log.error(f"Failed to apply the new configuration: {error}")
            return
        self.options = options
        if self.gateways is not None:
            self.gateways.layers = between_clusters or self.gateways.layers
        self.log.debugs, self.log.traces = options.log.debug, options.log.trace
        self.own.follow(options.log)
        self.engine.configure(engine_limits(options, memory_bytes=memory_bytes()))
        self._apply(rules)
        self._follow_servers(layers)
        self.doors.change(porters)
        if self.leafs is not None and terms is not None:
            self.leafs.follow(terms)
        elif terms is not None:
            self._meet_leafs(self.nursery, terms)
        self.inspection.follow(options, loaded_ns=loaded_ns)

    def _route_layers(self, options: Options) -> RouteLayers | None:
        """What routes have under their protocol; raises ValueError for files without use, and is None without a cluster."""
        cluster = clustered(options)
        if cluster is None or self.plan.router_number > 1:
            return None
        # Only then are its modules needed.
        from services.shared.member.routes.membership import route_layers

        return route_layers(cluster)

    def _gateway_layers(self, options: Options) -> GatewayLayers | None:
        """The same of connections to other clusters."""
        gateway = gatewayed(options)
        if gateway is None:
            return None
        from services.router.gateways import gateway_layers

        return gateway_layers(gateway)

    def _leaf_terms(self, options: Options, directory: Directory) -> LeafTerms | None:
        """The same of leaf nodes; None where there never were any."""
        if (options.leafnodes is None and self.leafs is None) or self.plan.router_number > 1:
            return None
        from services.router.leafs.assembly import leaf_terms

        return leaf_terms(self.plan, options, directory)

    def _join_cluster(self, nursery: trio.Nursery, layers: RouteLayers) -> None:
        """Starts the routes."""
        options = clustered(self.options)
        assert options is not None, "there are layers for it"
        from services.router.cluster import member
        from services.shared.member.routes.membership import EngineCarrier, pooling
        from services.shared.member.routes.mesh import Mesh
        from services.shared.member.routes.mesh_loop import MeshLoops

        myself = member(
            self.options, options, identity=self.plan.identity, ports=self.plan.ports, gateway_url=self._gateway_url
        )
        self.carrier = EngineCarrier(self.engine, self.numbers, self.options, options)
        directory = self.desk.rules.directory
        self.cluster = MeshLoops(
            Mesh(myself, pooling(options, directory.accounts, directory.system_account)), options,
            carrier=self.carrier, layers=layers, reporting=self._reporting(self.options),
            on_change=self._cluster_changed, log=self.log,
        )  # fmt: skip
        self.cluster.gateways = self.gateways
        self.sink.servers.append(self.cluster)
        mesh = self.cluster.mesh
        self.inspection.peers = lambda: mesh.peers
        self.roles.watch_routes(self.cluster)
        if not has_cluster_name(self.options):
            self.log.info(f"Cluster name is {mesh.name}")
        door = socket.socket(fileno=os.dup(self.plan.sockets[CLUSTER_LISTENER]))
        nursery.start_soon(self.cluster.run, door, name="routes")

    @property
    def _gateway_url(self) -> str:
        """Where other clusters reach this server, empty where there are none."""
        return self.gateways.clusters.url if self.gateways is not None else ""

    def _reporting(self, options: Options) -> Reporting:
        from services.shared.member.routes.retrying import Reporting

        return Reporting(connect=options.connect_error_reports, reconnect=options.reconnect_error_reports)

    def _follow_servers(self, layers: RouteLayers | None) -> None:
        """Tells other servers what a reload changed in what they know of this one."""
        if not meets_servers(self.options):
            return
        from services.router.cluster import member
        from services.shared.member.routes.membership import name_accounts, pooling

        options, directory = clustered(self.options), self.desk.rules.directory
        accounts, system = directory.accounts, directory.system_account
        pools = pooling(options, accounts, system)
        if self.cluster is not None and self.carrier is not None and options is not None and layers is not None:
            myself = member(
                self.options, options, identity=self.plan.identity, ports=self.plan.ports, gateway_url=self._gateway_url
            )
            # First what goes, so that nobody is told anything over it.
            self.carrier.follow(self.options, options, [peer.cid for peer in self.cluster.mesh.peers])
            self.cluster.follow(
                myself, pools, options=options, layers=layers, reporting=self._reporting(self.options)
            )  # fmt: skip
        name_accounts(self.engine, pools, accounts, system, self.numbers)

    def _meet_leafs(self, nursery: trio.Nursery, terms: LeafTerms) -> None:
        """Starts the leaf node connections. Only where the options want them are their modules needed."""
        from services.router.leafs.assembly import leaf_loops

        self.leafs = self.sink.leafs = leaf_loops(
            self.plan, terms, engine=self.engine, numbers=self.numbers, cluster=lambda: self.face.name,
            check=self._decide_later, log=self.log,
        )  # fmt: skip
        self.reception.leafs = self.leafs
        self.roles.watch_hubs(self.leafs.desk.shared_domain)
        self.leafs.desk.wall_ns, self.leafs.desk.endings = time.time_ns, self.desk.endings
        self.leafs.desk.on_admitted = self._leaf_joined
        roster = self.leafs.roster
        self.inspection.leafs = lambda: tuple(roster)
        if LEAF_LISTENER in self.plan.sockets:
            door = socket.socket(fileno=os.dup(self.plan.sockets[LEAF_LISTENER]))
            nursery.start_soon(self.leafs.accept, door, name="leafs")
        nursery.start_soon(self.leafs.dial, name="hubs")

    def _join_gateways(self, nursery: trio.Nursery, layers: GatewayLayers) -> None:
        """Starts the connections to other clusters."""
        options = gatewayed(self.options)
        assert options is not None, "there are layers for them"
        from services.router.gateways import EngineGatewayCarrier, gateway_member, name_gateway
        from services.shared.member.gateways.gateways_loop import GatewayLoops
        from services.shared.member.gateways.remote_clusters import RemoteClusters

        myself = gateway_member(self.options, options, identity=self.plan.identity, ports=self.plan.ports)
        configured = {remote.name: remote.urls for remote in options.gateways}
        clusters = RemoteClusters(myself, configured=configured, reject_unknown=options.reject_unknown)
        name_gateway(self.engine, myself)
        self.gateways = GatewayLoops(
            clusters, options, carrier=EngineGatewayCarrier(self.engine, self.options), layers=layers,
            reporting=self._reporting(self.options), log=self.log,
        )  # fmt: skip
        self.sink.servers.append(self.gateways)
        self.inspection.clusters = lambda: clusters
        self.inspection.events.has_gateways = True
        door = socket.socket(fileno=os.dup(self.plan.sockets[GATEWAY_LISTENER]))
        nursery.start_soon(self.gateways.run, door, name="gateways")

    def _cluster_changed(self, face: Face) -> None:
        """Tells clients what changed in the cluster, those who come and those who are there."""
        if shown_cluster(self.options) is None and self.gateways is None:
            return
        self.roles.cluster_changed(face)
        renamed = face.name != self.face.name
        self._show(face)
        if self.leafs is not None:
            self.leafs.learn(face.leaf_urls)
        if renamed:
            # Mappings may be for one cluster only.
            self.desk.rules = replace(self.desk.rules, mappings=self.compile(self.options, face).mappings)
            for name, mappings in self.desk.rules.mappings.items():
                self.engine.install_account(self.numbers.number(name), mappings)
            if self.leafs is not None:
                self.leafs.rename()
        self.doors.refresh()
        for view in self.engine.views.connections():
            if view.about:
                info = update_info(json.loads(view.about), cid=view.cid, rules=self.desk.rules)
                if info is not None:
                    self.engine.announce([view.cid], info)

    def _show(self, face: Face) -> None:
        if shown_cluster(self.options) is None:
            return
        self.face = face
        rules = self.desk.rules
        self.desk.rules = replace(rules, templates=self.templates(self.options, rules.directory, face))

    def _decide_later(self, case: Undecided, settle: Callable[[Verdict], None]) -> None:
        self.nursery.start_soon(self._decide, case, settle)

    async def _decide(self, case: Undecided, settle: Callable[[Verdict], None]) -> None:
        if isinstance(case, AwaitAccount):
            settle(await self._account_search().judge(case))
        else:
            # bcrypt takes its time on purpose, and is loaded only where somebody uses it.
            from services.shared.identity.passwords import matches_bcrypt

            matches = await trio.to_thread.run_sync(partial(matches_bcrypt, stored=case.hash, given=case.password))
            settle(case.then if matches else case.otherwise)
        self.sink.flush(reported=False)

    def _account_search(self) -> AccountSearch:
        if self._search is None:
            # Only nodes with a resolver need it.
            from services.router.admission.account_search_loop import AccountSearch

            self._search = AccountSearch(self._seek_account, lambda: self.desk.rules.directory)
        return self._search

    def _seek_account(self, account: str) -> None:
        if self.roles.resolver is not None:
            self.roles.resolver.look_up(account)
        elif self.channel is not None:
            self.channel.send(SeekAccount(account=account))
