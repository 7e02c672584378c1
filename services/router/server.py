"""Run a router: wire up its components, start their tasks and handle supervisor commands."""

from __future__ import annotations

import itertools
import os
import random
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, assert_never

import trio
from msgspec.structs import replace

from services.router.auth.directory import ListenerKind
from services.router.auth.result import AuthResult, AwaitAccount, PendingAuth
from services.router.config.compiler import (
    enabled_cluster,
    enabled_gateway,
    has_cluster_name,
    initial_advertised_cluster,
    may_have_peers,
    waits_for_jetstream,
)
from services.router.connections.closed_ring import ClosedConnection
from services.router.connections.connect_handler import RouterConfig
from services.router.connections.metadata import decode_metadata
from services.router.engine_events import EventDispatcher, dispatch_pending, run_dispatcher
from services.router.lifecycle.lame_duck import update_info
from services.router.lifecycle.reload import Reloader
from services.router.lifecycle.shutdown import GracefulShutdown
from services.router.listeners.client_listeners import ClientListeners
from services.router.listeners.client_setup import ClientSetup
from services.router.role_links.node_roles import NodeRoles
from services.router.startup import RouterCore
from services.router.system.client import SystemClient
from services.router.system.service import SystemService, unique_id
from services.router.system.tracer import Tracer
from services.shared.cluster.advertised import AdvertisedCluster, configured_cluster
from services.shared.config.options.node import Options
from services.shared.engine.limits import engine_limits
from services.shared.process.control import (
    AccountLookupDone,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    LookupAccount,
    Ready,
    Reload,
    ReloadAck,
    ReloadOutcome,
    RequestReload,
    Stop,
    StreamsReady,
)
from services.shared.process.control_task import SupervisorCommand, run_control
from services.shared.process.resource_limits import memory_bytes
from services.shared.process.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    NATS_LISTENER,
    WEBSOCKET_LISTENER,
    RolePlan,
)

if TYPE_CHECKING:
    from services.router.auth.account_lookup import AccountLookup
    from services.router.auth.directory import AuthDirectory
    from services.router.leafnodes.registry import LeafPeer
    from services.router.leafnodes.service import LeafnodeConfig, LeafnodeService
    from services.router.listeners.client_listeners import Handshakers
    from services.router.system.service_latency import LatencyReporter
    from services.shared.cluster.gateways.handshake_io import GatewayLayers
    from services.shared.cluster.gateways.service import GatewayService
    from services.shared.cluster.routes.backoff import ErrorReporting
    from services.shared.cluster.routes.engine_transport import EngineRouteTransport
    from services.shared.cluster.routes.handshake_io import RouteLayers
    from services.shared.cluster.routes.service import RouteService
    from services.shared.engine.events import Delivery, LatencySampled
    from services.shared.engine.handover import Handover

ROUTES_STARTUP_TIMEOUT_S = 0.5
"""Maximum wait for routes at startup. Clients queue in the listen backlog meanwhile."""

JETSTREAM_STARTUP_TIMEOUT_S = 10.0
"""Maximum wait for streams to open before accepting clients. Large streams may take longer."""

LISTENERS = {NATS_LISTENER: ListenerKind.CLIENT, WEBSOCKET_LISTENER: ListenerKind.WEBSOCKET}


class Router:
    """The router components that run on the event loop."""

    def __init__(self, plan: RolePlan, channel: ControlChannel | None, core: RouterCore) -> None:
        self.plan = plan
        self.channel = channel
        self.log = core.log
        self.compile = self._compile = core.compile
        self.templates = core.templates
        self.options = plan.options
        self.advertised = initial_advertised_cluster(plan.options, plan.identity)
        self.cluster: RouteService | None = None
        self.route_transport: EngineRouteTransport | None = None
        self.leafnodes: LeafnodeService | None = None
        self.gateways: GatewayService | None = None
        self.numbers = core.numbers
        self.engine = core.engine
        self.connect_handler = core.connect_handler
        self.connect_handler.set_defer_auth(self._defer_auth)
        self.connect_handler.wall_ns = time.time_ns
        sequence = itertools.count(1)
        self._streams_ready = trio.Event()
        self.system_client = SystemClient(engine=self.engine, log=self.log, options=plan.options.log)
        tracer = Tracer(
            engine=self.engine,
            system_client=self.system_client,
            numbers=self.numbers,
            server=lambda: self.system.server_block(),
        )
        self.system = SystemService(
            plan,
            engine=self.engine,
            system_client=self.system_client,
            connect_handler=self.connect_handler,
            numbers=self.numbers,
            next_seq=partial(next, sequence),
            request_reload=self._request_reload,
            log=self.log,
        )
        self.client_setup = ClientSetup(
            engine=self.engine, connect_handler=self.connect_handler, ring=self.system.ring, log=self.log
        )
        self.dispatcher = EventDispatcher(
            engine=self.engine,
            connect_handler=self.connect_handler,
            counts=core.counts,
            numbers=self.numbers,
            tracer=tracer,
            ring=self.system.ring,
            events=self.system.events,
            log=self.log,
        )
        self.dispatcher.on_message = self._on_message
        self.connect_handler.on_authorized = self._on_authorized
        self.client_setup.on_handshake_failed = self._on_handshake_failed
        self.dispatcher.on_service_latency = self._on_service_latency
        self._latency_reporter: LatencyReporter | None = None
        self._lookup: AccountLookup | None = None
        self.shutdown = GracefulShutdown(engine=self.engine, connect_handler=self.connect_handler, log=self.log)

    def _on_authorized(self, handover: Handover, account: str, previous_account: str) -> None:
        """Queue system events for an authorized client. `previous_account` is empty on its first CONNECT."""
        if previous_account and previous_account != account:
            self.system.events.account_changed(previous_account)
        self.system.events.client_connected(handover.cid, account, handover.about)

    def _on_leafnode_connected(self, peer: LeafPeer) -> None:
        """Queue the connect event. Flush it now for a solicited connection, which produces no engine event."""
        from services.router.leafnodes.client_details import describe_leafnode

        self.system.events.leafnode_connected(describe_leafnode(peer), solicited=peer.solicited)
        if peer.solicited:
            self.dispatcher.flush(from_engine=False)

    def _on_handshake_failed(self, closed: ClosedConnection) -> None:
        """Publish the disconnect event for a client that closed before handover."""
        self.system.events.client_disconnected(closed)
        self.dispatcher.flush(from_engine=False)

    def _request_reload(self, request_id: int) -> None:
        if self.channel is not None:
            self.channel.send(RequestReload(request_id=request_id))

    def _on_service_latency(self, event: LatencySampled) -> None:
        """Publish a service latency metric."""
        if self._latency_reporter is None:
            from services.router.system.service_latency import LatencyReporter  # Lazy import: rarely used.

            name = self.connect_handler.config.server_name
            self._latency_reporter = LatencyReporter(
                system_client=self.system_client, server_name=name, new_id=unique_id
            )
        self._latency_reporter.report(event, now_ns=time.time_ns())

    async def serve(self) -> None:
        """Run until the supervisor sends a stop command or exits."""
        async with trio.open_nursery() as nursery:
            self.nursery = nursery
            sockets = {LISTENERS[name]: fd for name, fd in self.plan.sockets.items() if name in LISTENERS}
            self.listeners = ClientListeners(
                sockets,
                engine=self.engine,
                connect_handler=self.connect_handler,
                setup=self.client_setup,
                log=self.log,
                nursery=nursery,
            )
            try:
                handshakers, layers = self.listeners.prepare(self.options), self._route_layers(self.options)
                gateway_transport = self._gateway_layers(self.options)
                leaf_config = self._leafnode_config(self.options, self.connect_handler.config.directory)
            except ValueError as error:
                self._fail(str(error))
                return
            if self.connect_handler.config.directory.operator_mode:
                # Only JWT credentials expire.
                from services.router.auth.expiry_queue import ExpiryQueue
                from services.router.auth.expiry_timer import close_expired_connections

                self.connect_handler.expiries = ExpiryQueue()
                nursery.start_soon(
                    close_expired_connections, self.connect_handler.expiries, self.engine, self.log, name="JWT expiry"
                )
            self._link_roles(nursery)
            if gateway_transport is not None:
                self._start_gateways(nursery, gateway_transport)
            if layers is not None:
                self._start_routes(nursery, layers)
            if leaf_config is not None:
                self._start_leafnodes(nursery, leaf_config)
            nursery.start_soon(run_dispatcher, self.engine, self.dispatcher, name="events")
            nursery.start_soon(self._start_listeners, handshakers)
            if self.channel is not None:
                await run_control(self.channel, self._handle_command, options=self.plan.options)
                nursery.cancel_scope.cancel()
        self.engine.stop()

    def _link_roles(self, nursery: trio.Nursery) -> None:
        account = self.system.start(nursery)
        self.roles = NodeRoles(self.plan, self.channel, self.engine, account=account, log=self.log)
        self.roles.on_api_forwarding = self._forward_api
        self.system.unreachable_routes = self.roles.unreachable_routes
        if self.options.fleet.routers > 1:
            self.roles.join_siblings(nursery, self.system, self._cluster_changed)
        if self.roles.resolver is not None:
            self.roles.resolver.on_lookup_done = self._account_lookup().complete
        self.system.requests.is_role = self.roles.links.is_role
        self.system.requests.is_peer = lambda cid: any(links.log_prefix(cid) for links in self.dispatcher.servers)
        self.dispatcher.servers.append(self.roles.links)
        self.roles.links.start(nursery, fail=self._fail)

    def _forward_api(self) -> None:
        from services.router.config.api_forwarding import with_api_forwarding

        self.compile = lambda options, advertised: with_api_forwarding(
            self._compile(options, advertised), cluster=advertised.name
        )
        self._apply(self.compile(self.options, self.advertised))

    def _apply(self, config: RouterConfig) -> None:
        Reloader(
            engine=self.engine,
            connect_handler=self.connect_handler,
            numbers=self.numbers,
            sample=random.sample,
            log=self.log,
        ).apply(config)

    def _on_message(self, event: Delivery) -> None:
        if self.roles.resolver is None or not self.roles.resolver.handle_event(event):
            self.system.on_message(event)

    async def _start_listeners(self, handshakers: Handshakers) -> None:
        """Start accepting clients once each configured route has been tried and the streams are open."""
        if self.cluster is not None:
            with trio.move_on_after(ROUTES_STARTUP_TIMEOUT_S):
                await self.cluster.dialer.tried.wait()
        is_first_start = self.channel is not None and self.plan.incarnation == 0
        if waits_for_jetstream(self.plan.options) and is_first_start and not self.plan.is_separate:
            with trio.move_on_after(JETSTREAM_STARTUP_TIMEOUT_S):
                await self._streams_ready.wait()
        if enabled_cluster(self.plan.options) is not None:
            try:
                self.listeners.listen()
            except OSError as error:
                self._fail(f"Error listening for clients: {os.strerror(error.errno or 0)}")
                return
        # The configuration may have been reloaded during the wait.
        self.listeners.apply(handshakers if self.options is self.plan.options else self.listeners.prepare(self.options))
        if self.channel is not None:
            self.channel.send(Ready())

    def _fail(self, text: str) -> None:
        """Report a fatal error that a restart would not fix, and stop."""
        if self.channel is not None:
            self.channel.send(Failed(text=text))
        self.nursery.cancel_scope.cancel()

    async def _handle_command(self, command: SupervisorCommand) -> None:
        match command:
            case Stop():
                dispatch_pending(self.engine, self.dispatcher)
                self.system.events.shutdown()
                await self.shutdown.stop(command.grace_ns)
                while dispatch_pending(self.engine, self.dispatcher):
                    pass  # drain all events so that every close is logged
                self.nursery.cancel_scope.cancel()
            case LameDuck():
                self.system.events.lame_duck()
                self.listeners.close()
                if self.leafnodes is not None:
                    self.leafnodes.stop_accepting()
                if self.cluster is not None:
                    self.cluster.enter_lame_duck()
                self._set_advertised(replace(self.advertised, lame_duck=True))
                self.roles.enter_lame_duck()
                self.nursery.start_soon(self._lame_duck, self.plan.options)
            case Reload():
                self._reload(command.options, loaded_ns=command.loaded_at_ns)
                self.roles.on_reload(self.options, file_read_ns=None if command.only_accounts else command.loaded_at_ns)
                if self.channel is not None:
                    self.channel.send(ReloadAck(loaded_at_ns=command.loaded_at_ns))
            case ReloadOutcome():
                self.system.on_reload_outcome(command)
                if self.roles.resolver is not None:
                    self.roles.resolver.on_reload_result(command)
            case StreamsReady():
                self._streams_ready.set()
            case AccountLookupDone():
                self._account_lookup().complete(command.account)
            case LookupAccount():
                return  # handled by the resolver
            case _:
                assert_never(command)

    async def _lame_duck(self, options: Options) -> None:
        await self.shutdown.lame_duck(grace_ns=options.lame_duck_grace_ns, duration_ns=options.lame_duck_duration_ns)
        if self.channel is not None:
            self.channel.send(Finished())

    def _reload(self, options: Options, *, loaded_ns: int) -> None:
        try:
            config, handshakers = self.compile(options, self.advertised), self.listeners.prepare(options)
            layers, gateway_transport = self._route_layers(options), self._gateway_layers(options)
            leaf_config = self._leafnode_config(options, config.directory)
        except ValueError as error:
            self.log.error(f"Failed to apply the new configuration: {error}")
            return
        self.options = options
        if self.gateways is not None:
            self.gateways.layers = gateway_transport or self.gateways.layers
        self.log.debug_enabled, self.log.trace_enabled = options.log.debug, options.log.trace
        self.system_client.reload(options.log)
        self.engine.configure(engine_limits(options, memory_bytes=memory_bytes()))
        self._apply(config)
        self._reload_routes(layers)
        self.listeners.apply(handshakers)
        if self.leafnodes is not None and leaf_config is not None:
            self.leafnodes.reload(leaf_config)
        elif leaf_config is not None:
            self._start_leafnodes(self.nursery, leaf_config)
        self.system.reload(options, loaded_ns=loaded_ns)

    def _route_layers(self, options: Options) -> RouteLayers | None:
        """Build the route transport settings, or return None without routes. Raise ValueError for invalid TLS files."""
        cluster = enabled_cluster(options)
        if cluster is None or self.plan.router_number > 1:
            return None
        # Lazy import: only needed in a cluster.
        from services.shared.cluster.routes.engine_transport import build_route_layers

        return build_route_layers(cluster)

    def _gateway_layers(self, options: Options) -> GatewayLayers | None:
        """Build the gateway transport settings, or return None without gateways."""
        gateway = enabled_gateway(options)
        if gateway is None:
            return None
        from services.router.cluster.gateways import gateway_layers

        return gateway_layers(gateway)

    def _leafnode_config(self, options: Options, directory: AuthDirectory) -> LeafnodeConfig | None:
        """Compile the leafnode options, or return None if this router has never had leafnodes enabled."""
        if (options.leafnodes is None and self.leafnodes is None) or self.plan.router_number > 1:
            return None
        from services.router.leafnodes.setup import compile_leafnode_config

        return compile_leafnode_config(self.plan, options, directory)

    def _start_routes(self, nursery: trio.Nursery, layers: RouteLayers) -> None:
        options = enabled_cluster(self.options)
        assert options is not None, "clustering must be enabled"
        from services.router.cluster.routes import build_route_identity
        from services.shared.cluster.routes.engine_transport import EngineRouteTransport, build_pool_config
        from services.shared.cluster.routes.mesh import Mesh
        from services.shared.cluster.routes.service import RouteService

        local = build_route_identity(
            self.options, options, identity=self.plan.identity, ports=self.plan.ports, gateway_url=self._gateway_url
        )
        self.route_transport = EngineRouteTransport(self.engine, self.numbers, self.options, options)
        directory = self.connect_handler.config.directory
        self.cluster = RouteService(
            Mesh(local, build_pool_config(options, directory.accounts, directory.system_account)),
            options,
            transport=self.route_transport,
            layers=layers,
            reporting=self._reporting(self.options),
            on_change=self._cluster_changed,
            log=self.log,
        )
        self.cluster.gateways = self.gateways
        self.dispatcher.servers.append(self.cluster)
        mesh = self.cluster.mesh
        self.system.peers = lambda: mesh.peers
        self.roles.watch_routes(self.cluster)
        if not has_cluster_name(self.options):
            self.log.info(f"Cluster name is {mesh.name}")
        listener = socket.socket(fileno=os.dup(self.plan.sockets[CLUSTER_LISTENER]))
        nursery.start_soon(self.cluster.run, listener, name="routes")

    @property
    def _gateway_url(self) -> str:
        """This server's gateway URL, or an empty string without gateways."""
        return self.gateways.clusters.url if self.gateways is not None else ""

    def _reporting(self, options: Options) -> ErrorReporting:
        from services.shared.cluster.routes.backoff import ErrorReporting

        return ErrorReporting(connect=options.connect_error_reports, reconnect=options.reconnect_error_reports)

    def _reload_routes(self, layers: RouteLayers | None) -> None:
        """Apply reloaded options to the routes and update cluster peers."""
        if not may_have_peers(self.options):
            return
        from services.router.cluster.routes import build_route_identity
        from services.shared.cluster.routes.engine_transport import build_pool_config, register_accounts

        options, directory = enabled_cluster(self.options), self.connect_handler.config.directory
        accounts, system = directory.accounts, directory.system_account
        pools = build_pool_config(options, accounts, system)
        if self.cluster is not None and self.route_transport is not None and options is not None and layers is not None:
            local = build_route_identity(
                self.options, options, identity=self.plan.identity, ports=self.plan.ports, gateway_url=self._gateway_url
            )
            # Close obsolete routes first so that no updates are sent over them.
            self.route_transport.reload(self.options, options, [peer.cid for peer in self.cluster.mesh.peers])
            self.cluster.reload(local, pools, options=options, layers=layers, reporting=self._reporting(self.options))
        register_accounts(self.engine, pools, accounts, system, self.numbers)

    def _start_leafnodes(self, nursery: trio.Nursery, leaf_config: LeafnodeConfig) -> None:
        """Import and start the leafnode service."""
        from services.router.leafnodes.setup import build_leafnode_service

        self.leafnodes = self.dispatcher.leafnodes = build_leafnode_service(
            self.plan,
            leaf_config,
            engine=self.engine,
            numbers=self.numbers,
            cluster=lambda: self.advertised.name,
            defer_auth=self._defer_auth,
            log=self.log,
        )
        self.client_setup.leafnodes = self.leafnodes
        self.roles.watch_hubs(self.leafnodes.connect_handler.shared_domain)
        self.leafnodes.connect_handler.wall_ns, self.leafnodes.connect_handler.expiries = (
            time.time_ns,
            self.connect_handler.expiries,
        )
        self.leafnodes.connect_handler.on_connected = self._on_leafnode_connected
        registry = self.leafnodes.registry
        self.system.leafnodes = lambda: tuple(registry)
        if LEAF_LISTENER in self.plan.sockets:
            listener = socket.socket(fileno=os.dup(self.plan.sockets[LEAF_LISTENER]))
            nursery.start_soon(self.leafnodes.accept, listener, name="leafnodes")
        nursery.start_soon(self.leafnodes.dial, name="hubs")

    def _start_gateways(self, nursery: trio.Nursery, layers: GatewayLayers) -> None:
        options = enabled_gateway(self.options)
        assert options is not None, "gateways must be enabled"
        from services.router.cluster.gateways import EngineGatewayTransport, build_gateway_identity, configure_gateway
        from services.shared.cluster.gateways.remote_clusters import RemoteClusters
        from services.shared.cluster.gateways.service import GatewayService

        local = build_gateway_identity(self.options, options, identity=self.plan.identity, ports=self.plan.ports)
        configured = {remote.name: remote.urls for remote in options.gateways}
        clusters = RemoteClusters(local, configured=configured, reject_unknown=options.reject_unknown)
        configure_gateway(self.engine, local)
        self.gateways = GatewayService(
            clusters,
            options,
            transport=EngineGatewayTransport(self.engine, self.options),
            layers=layers,
            reporting=self._reporting(self.options),
            log=self.log,
        )
        self.dispatcher.servers.append(self.gateways)
        self.system.clusters = lambda: clusters
        self.system.events.has_gateways = True
        listener = socket.socket(fileno=os.dup(self.plan.sockets[GATEWAY_LISTENER]))
        nursery.start_soon(self.gateways.run, listener, name="gateways")

    def _cluster_changed(self, advertised: AdvertisedCluster) -> None:
        """Advertise a changed cluster name or URL list to new and existing clients."""
        if configured_cluster(self.options) is None and self.gateways is None:
            return
        self.roles.cluster_changed(advertised)
        renamed = advertised.name != self.advertised.name
        self._set_advertised(advertised)
        if self.leafnodes is not None:
            self.leafnodes.update_urls(advertised.leaf_urls)
        if renamed:
            # Mappings can be scoped to a cluster name.
            self.connect_handler.config = replace(
                self.connect_handler.config, mappings=self.compile(self.options, advertised).mappings
            )
            for name, mappings in self.connect_handler.config.mappings.items():
                self.engine.install_account(self.numbers.number(name), mappings)
            if self.leafnodes is not None:
                self.leafnodes.on_cluster_renamed()
        self.listeners.refresh()
        for view in self.engine.views.connections():
            if view.metadata:
                info = update_info(decode_metadata(view.metadata), cid=view.cid, config=self.connect_handler.config)
                if info is not None:
                    self.engine.send_info([view.cid], info)

    def _set_advertised(self, advertised: AdvertisedCluster) -> None:
        if configured_cluster(self.options) is None:
            return
        self.advertised = advertised
        config = self.connect_handler.config
        self.connect_handler.config = replace(
            config, templates=self.templates(self.options, config.directory, advertised)
        )

    def _defer_auth(self, pending: PendingAuth, on_result: Callable[[AuthResult], None]) -> None:
        self.nursery.start_soon(self._complete_auth, pending, on_result)

    async def _complete_auth(self, pending: PendingAuth, on_result: Callable[[AuthResult], None]) -> None:
        if isinstance(pending, AwaitAccount):
            on_result(await self._account_lookup().resolve(pending))
        else:
            # bcrypt is deliberately slow, so run it in a thread. It is imported on first use.
            from services.shared.identity.passwords import matches_bcrypt

            matches = await trio.to_thread.run_sync(
                partial(matches_bcrypt, stored=pending.hash, provided=pending.password)
            )
            on_result(pending.on_success if matches else pending.on_failure)
        self.dispatcher.flush(from_engine=False)

    def _account_lookup(self) -> AccountLookup:
        if self._lookup is None:
            # Lazy import: only needed with a resolver.
            from services.router.auth.account_lookup import AccountLookup

            self._lookup = AccountLookup(self._request_account, lambda: self.connect_handler.config.directory)
        return self._lookup

    def _request_account(self, account: str) -> None:
        if self.roles.resolver is not None:
            self.roles.resolver.look_up(account)
        elif self.channel is not None:
            self.channel.send(LookupAccount(account=account))
