"""Run a router: wire up its components, start their tasks and handle supervisor commands."""

from __future__ import annotations

import os
from functools import partial
from typing import TYPE_CHECKING, assert_never

import trio

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.auth.login_waits import AccountLookup, LoginWaits
from natsfleet.router.auth.opening_accounts import OpeningAccounts
from natsfleet.router.cluster.service import ClusterService
from natsfleet.router.config.compiler import enabled_cluster, enabled_mqtt, waits_for_jetstream
from natsfleet.router.connections.info_updates import broadcast_info
from natsfleet.router.engine_events import EventDispatcher
from natsfleet.router.leafnodes.launcher import LeafnodeLauncher
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.lifecycle.live_config import LiveConfig
from natsfleet.router.lifecycle.shutdown import close_clients, evict_clients, flush_servers
from natsfleet.router.listeners.client_listeners import ClientListeners
from natsfleet.router.listeners.client_setup import ClientSetup
from natsfleet.router.ocsp.service import OcspService
from natsfleet.router.pinned_certificates import close_unpinned
from natsfleet.router.role_links.node_roles import NodeRoles
from natsfleet.router.system.callout_requests import CalloutRequests
from natsfleet.router.system.low_memory import LowMemoryLimits
from natsfleet.router.system.service import SystemService
from natsfleet.router.system.topology import Topology
from natsfleet.shared.cluster.advertised import AdvertisedCluster, configured_cluster
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.tls_blocks import list_tls_blocks
from natsfleet.shared.process.control import (
    AccountLookupDone,
    CatchUp,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    LookupAccount,
    PrepareStop,
    Ready,
    ReceivedFromHub,
    Reload,
    ReloadAck,
    ReloadOutcome,
    ReloadRejections,
    RequestReload,
    SendToHub,
    Stop,
    StreamsReady,
)
from natsfleet.shared.process.control_task import SupervisorCommand, run_control
from natsfleet.shared.process.role_plan import LEAF_LISTENER, MQTT_LISTENER, NATS_LISTENER, WEBSOCKET_LISTENER, RolePlan
from natsfleet.shared.process.stall_detector import StallDetector
from natsfleet.shared.wire.internal_subjects import CLUSTER_TIME

if TYPE_CHECKING:
    from natsfleet.router.auth.issuers.service import PreparedIssuer
    from natsfleet.router.cluster.shared_accounts import SharedAccounts
    from natsfleet.router.edge.service import EdgeService
    from natsfleet.router.edge.settings.hub_channel import HubChannel
    from natsfleet.router.edge.settings.service import SettingsService
    from natsfleet.router.edge.template_file import TemplateFile
    from natsfleet.router.leafnodes.service import LeafnodeService
    from natsfleet.router.listeners.client_listeners import Handshakers
    from natsfleet.router.mqtt.service import MqttService
    from natsfleet.shared.config.jwt.account_changes import AccountChanges
    from natsfleet.shared.engine.events import Delivery
    from natsfleet.shared.wire.go_json.fields import JsonObject


LISTENERS = {
    NATS_LISTENER: ListenerKind.CLIENT,
    WEBSOCKET_LISTENER: ListenerKind.WEBSOCKET,
    MQTT_LISTENER: ListenerKind.MQTT,
}


async def serve(plan: RolePlan, channel: ControlChannel | None, core: RouterCore) -> None:
    """Run a router until the supervisor sends a stop command or exits."""
    async with trio.open_nursery() as nursery:
        await Router(plan, channel, core, nursery).run()
    core.engine.stop()


def _prepare_issuers(options: Options) -> list[PreparedIssuer]:
    if not options.fleet.issuers:
        return []
    from natsfleet.router.auth.issuers.service import prepare_issuers  # Lazy import: it loads PyJWT and httpx.

    return prepare_issuers(options)


def _has_peers(options: Options) -> bool:
    return enabled_cluster(options) is not None or options.gateway is not None


class Router:
    """Orders startup, reload and shutdown across the components. Their tasks run in `nursery`, which a stop cancels."""

    def __init__(self, plan: RolePlan, channel: ControlChannel | None, core: RouterCore, nursery: trio.Nursery) -> None:
        self._plan = plan
        self._channel = channel
        self._core = core
        self._nursery = nursery
        self._mqtt: MqttService | None = None
        self._edge: EdgeService | None = None
        self._site_settings: SettingsService | None = None
        self._hub_channel: HubChannel | None = None
        self._template_file: TemplateFile | None = None
        self._shared_accounts: SharedAccounts | None = None
        engine, handler, log = core.engine, core.connect_handler, core.log

        self._config = config = LiveConfig(plan, core)
        self._lookup = AccountLookup(self._request_account)
        self._callouts = CalloutRequests(plan.identity, core, config, self._lookup)
        self._opening = OpeningAccounts(lambda: config.options)
        core.logins.is_opening = self._opening.must_wait
        core.logins.waits = LoginWaits(
            core.logins,
            engine,
            nursery,
            lookup=self._lookup,
            opening=self._opening,
            call_out=self._callouts.decide,
            on_done=lambda: self._system.flush(),
            log=log,
        )
        self._cluster = ClusterService(plan, core, config, on_change=self._cluster_changed)
        self._leafnodes = LeafnodeLauncher(
            plan,
            core,
            nursery,
            cluster=lambda: config.cluster_name,
            on_started=self._attach_leafnodes,
        )
        self._topology = topology = Topology(
            peers=self._cluster.peers,
            leafnodes=self._leafnodes.peers,
            hub_errors=self._leafnodes.list_errors,
            duplicate_leafnodes=self._leafnodes.list_duplicates,
            connected_sites=self._leafnodes.list_connected_sites,
            departed_sites=self._leafnodes.list_departed_sites,
            enrolment=lambda: None if self._edge is None else self._edge.summarize(),
            clusters=self._cluster.remote_clusters,
            unreachable_routes=lambda: self._roles.unreachable_routes(),
            ocsp_cache=lambda: self._ocsp.cache_statistics(),
            unreachable_issuers=lambda: core.logins.issuers.list_unreachable() if core.logins.issuers else [],
        )
        self._system: SystemService = SystemService(plan, core, topology, nursery, request_reload=self._request_reload)
        self._ocsp: OcspService = OcspService(
            nursery,
            engine,
            is_first_router=plan.router_number == 1,
            publish=self._system.events.publish_advisory,
            fail=self._fail,
            log=log,
        )
        self._dispatcher = EventDispatcher(core, self._system, on_message=self._on_message)
        self._client_setup = ClientSetup(
            engine=engine, connect_handler=handler, ring=self._system.monitoring.ring, log=log
        )
        sockets = {LISTENERS[name]: fd for name, fd in plan.sockets.items() if name in LISTENERS}
        self._listeners = ClientListeners(
            sockets,
            engine=engine,
            connect_handler=handler,
            setup=self._client_setup,
            log=log,
            nursery=nursery,
            checks=self._ocsp.checks_for,
        )

        self._compares_clocks = False

        handler.on_auth_error = self._system.on_auth_error
        handler.on_authorized = self._system.on_authorized
        self._client_setup.on_handshake_failed = self._system.on_handshake_failed
        self._client_setup.on_refused = self._cluster.on_refused = self._system.monitoring.harms.on_refused

    # Startup.

    async def run(self) -> None:
        """Start the components, then handle the supervisor's commands if there is a supervisor."""
        options, nursery = self._config.options, self._nursery
        try:
            handshakers, layers = (
                self._listeners.prepare(options),
                self._cluster.prepare(options, self._ocsp.checks_for),
            )
            leaf_config = self._leafnodes.prepare(options, self._config.directory, self._ocsp.checks_for)
            self._ocsp.apply(self._ocsp.prepare(options))
            self._apply_issuers(_prepare_issuers(options))
        except ValueError as error:
            self._fail(str(error))
            return
        if self._config.directory.operator_mode or self._config.directory.callout is not None:
            self._start_jwt_expiry()
        self._start_role_links(self._system.start())
        self._follow_cluster_time()
        if options.operators.has_dynamic_resolver:
            self._share_accounts()
        if layers.gateways is not None:
            gateways = self._cluster.start_gateways(nursery, layers.gateways)
            self._dispatcher.add_peer_handler(gateways)
            self._roles.watch_gateways(gateways)
            self._system.events.has_gateways = True
        if layers.routes is not None:
            routes = self._cluster.start_routes(nursery, layers.routes)
            self._dispatcher.add_peer_handler(routes)
            self._roles.watch_routes(routes)
        self._leafnodes.apply(leaf_config)
        self._start_edge()
        if enabled_mqtt(options) is not None:
            self._start_mqtt()
        detector = StallDetector(self._core.log, self._channel, count=self._system.monitoring.long_steps.count_own)
        nursery.start_soon(detector.run, options.fleet.long_step_ns, name="stall detector")
        peers = self._system.peers if _has_peers(options) else None
        limits = LowMemoryLimits(self._core, self._client_setup, peers, self._plan.node_pid)
        nursery.start_soon(limits.run, name="memory")
        nursery.start_soon(self._dispatcher.run, name="events")
        nursery.start_soon(self._start_listeners, handshakers)
        if self._channel is not None:
            await run_control(self._channel, self._handle_command, options=options)
            nursery.cancel_scope.cancel()

    def _start_jwt_expiry(self) -> None:
        from natsfleet.router.auth.expiry_queue import ExpiryQueue
        from natsfleet.router.auth.expiry_timer import close_expired_connections, follow_activation_periods

        core = self._core
        if core.logins.expiries is not None:
            return
        core.logins.expiries = expiries = ExpiryQueue()
        self._nursery.start_soon(close_expired_connections, expiries, core.engine, core.log, name="JWT expiry")
        self._nursery.start_soon(follow_activation_periods, core.imports, name="activation tokens")

    def _follow_cluster_time(self) -> None:
        """Credentials and certificates expire by the cluster's time if this node's clock is behind."""
        options = self._config.options
        if self._core.logins.expiries is None and not list_tls_blocks(options) and options.fleet.otlp is None:
            return
        self._roles.follow_cluster_time(self._on_overruled)
        if _has_peers(options) and self._plan.router_number == 1 and not self._compares_clocks:
            from natsfleet.router.system.peer_clocks import PeerClocks  # Lazy import: a single node has no peers.

            self._compares_clocks = True
            name = self._plan.identity.server_name or self._plan.identity.server_id
            on_time = self._roles.hear_cluster_time if options.jetstream is None else None
            self._nursery.start_soon(PeerClocks(self._system.peers, name=name, on_time=on_time).run, name="clocks")

    def _on_overruled(self, time_ns: int) -> None:
        if self._plan.router_number == 1:
            self._system.peers.send(CLUSTER_TIME, b"%d" % time_ns, reply="")
        if (expiries := self._core.logins.expiries) is not None:
            expiries.on_earlier_deadline()

    def _apply_issuers(self, prepared: list[PreparedIssuer]) -> None:
        logins = self._core.logins
        if logins.issuers is None and prepared:
            from natsfleet.router.auth.issuers.key_sources import KeyCache
            from natsfleet.router.auth.issuers.service import IssuerService
            from natsfleet.router.withdrawn_keys import close_with_withdrawn_keys

            cache = KeyCache(self._config.options, router_number=self._plan.router_number)
            on_withdrawn = partial(close_with_withdrawn_keys, self._core)
            logins.issuers = IssuerService(self._nursery, cache, self._core.log, on_withdrawn=on_withdrawn)
            self._start_jwt_expiry()
        if logins.issuers is not None:
            logins.issuers.apply(prepared)

    def _share_accounts(self) -> None:
        from natsfleet.router.cluster.shared_accounts import SharedAccounts

        self._shared_accounts = shared = SharedAccounts(
            self._cluster,
            self._config,
            self._system.peers,
            self._nursery,
            look_up=self._request_account,
            release=self._lookup.complete,
        )
        self._dispatcher.on_unknown_account = shared.on_used_elsewhere
        self._core.logins.is_unconfirmed = shared.is_unconfirmed

    def _start_mqtt(self) -> None:
        from natsfleet.router.mqtt.service import MqttService

        self._mqtt = MqttService(
            self._core, self._config.options, self._nursery, list_hub_accounts=self._list_hub_accounts
        )
        self._dispatcher.on_mqtt = self._mqtt.on_event

    def _list_hub_accounts(self) -> list[str]:
        """Return the accounts whose MQTT sessions are at a hub that is connected now."""
        service = self._dispatcher.leafnodes
        return [] if service is None else list(service.connect_handler.session_hubs.values())

    def _start_role_links(self, system_account: int) -> None:
        roles = NodeRoles(self._plan, self._channel, self._core.engine, account=system_account, log=self._core.log)
        self._roles: NodeRoles = roles
        roles.on_api_forwarding = self._config.forward_api
        if self._config.options.fleet.routers > 1:
            roles.join_siblings(self._nursery, self._system, self._cluster_changed)
        if roles.resolver is not None:
            roles.resolver.on_lookup_done = self._on_lookup_done
        self._system.requests.is_role = roles.links.is_role
        self._system.requests.is_peer = self._dispatcher.is_peer
        self._dispatcher.add_peer_handler(roles.links)
        self._dispatcher.is_traced = lambda cid: self._config.options.log.trace_verbose or not roles.links.is_link(cid)
        roles.links.on_console_login = self._accept_console_login
        roles.links.start(self._nursery, fail=self._fail)

    def _accept_console_login(self, fd: int) -> None:
        from natsfleet.router.listeners.console_logins import serve_console_login

        self._nursery.start_soon(serve_console_login, fd, self._listeners, self._config.options, self._core.log)

    def _attach_leafnodes(self, service: LeafnodeService) -> None:
        self._dispatcher.leafnodes = service
        self._client_setup.leafnodes = service.acceptor
        self._roles.watch_hubs(service.connect_handler.shared_domain, service.outages)
        self._system.attach_leafnodes(service)
        service.on_template = self._on_template
        service.on_hub_time = self._roles.report_hub_time
        if self._plan.options.fleet.template_file and not self._plan.is_separate:
            from natsfleet.router.edge.settings.hub_channel import HubChannel

            self._hub_channel = HubChannel(self._core.engine, self._send, self._core.log)
            service.takes_settings = lambda: bool(self._config.options.fleet.template_file)
            service.on_enrolled = self._hub_channel.on_connected
            service.on_hub_message = self._hub_channel.on_hub_message

    def _start_edge(self) -> None:
        service, port = self._dispatcher.leafnodes, self._plan.ports.get(LEAF_LISTENER)
        if self._edge is None and self._config.options.fleet.edge is not None and service is not None and port:
            from natsfleet.router.edge.service import EdgeService
            from natsfleet.router.edge.settings.service import SettingsService

            handler, peers = service.connect_handler, self._system.peers
            self._edge = EdgeService(
                self._core, self._config, handler, peers, self._nursery, lookup=self._lookup, port=port
            )
            self._site_settings = SettingsService(
                self._core,
                self._config,
                self._edge,
                service,
                peers,
                list_routed=self._list_routed,
                reload_leafnodes=self._reload_leafnodes,
            )
            try:
                self._site_settings.certificates.resume_holding()
            except ValueError as error:
                self._fail(str(error))
                return
            self._site_settings.start(self._nursery)

    def _choose_leaf_options(self, options: Options) -> Options:
        """A hub holds back a certificate that would lock its sites out."""
        return options if self._site_settings is None else self._site_settings.certificates.choose(options)

    def _reload_leafnodes(self) -> None:
        options = self._choose_leaf_options(self._config.options)
        self._leafnodes.apply(self._leafnodes.prepare(options, self._config.directory, self._ocsp.checks_for))

    def _list_routed(self) -> set[str]:
        return {peer.info.server_id for peer in self._cluster.peers()}

    def _on_template(self, template: JsonObject) -> None:
        if path := self._config.options.fleet.template_file:
            from natsfleet.router.edge.template_file import TemplateFile

            self._template_file = self._template_file or TemplateFile(self._request_reload, self._core.log)
            self._nursery.start_soon(self._template_file.update, path, template, name="template")

    async def _start_listeners(self, handshakers: Handshakers) -> None:
        """Start accepting clients once the staples and the interest of the routes are here, and some streams are open."""
        plan = self._plan
        try:
            await self._ocsp.wait_for_staples()
        except ValueError as error:
            self._fail(str(error))
            return
        await self._cluster.wait_for_routes()
        await self._system.wait_for_counts()
        is_first_start = self._channel is not None and plan.incarnation == 0
        if waits_for_jetstream(plan.options) and is_first_start and not plan.is_separate:
            await self._opening.wait_for_report()
        await self._roles.open_with_siblings()
        if enabled_cluster(plan.options) is not None:
            try:
                self._listeners.listen()
            except OSError as error:
                self._fail(f"Error listening for clients: {os.strerror(error.errno or 0)}")
                return
        if self._config.options is not plan.options:  # reloaded during the wait
            handshakers = self._listeners.prepare(self._config.options)
        self._listeners.apply(handshakers)
        self._send(Ready())

    # Supervisor commands.

    async def _handle_command(self, command: SupervisorCommand) -> None:
        match command:
            case Stop():
                await self._stop(command.grace_ns)
            case LameDuck():
                self._enter_lame_duck()
            case PrepareStop():
                await self._prepare_stop(command.timeout_ns)
            case Reload():
                if command.changes is None or self._cluster.pins_any(command.changes.names):
                    await self.reload(command.options, loaded_ns=command.loaded_at_ns)
                else:
                    self._change_accounts(command.changes, loaded_ns=command.loaded_at_ns)
                file_read_ns = None if command.only_accounts or command.only_certificates else command.loaded_at_ns
                self._roles.on_reload(self._config.options, file_read_ns=file_read_ns)
                await self._config.reauthorize_clients()
                self._system.flush()
                self._send(ReloadAck(loaded_at_ns=command.loaded_at_ns))
                if self._template_file is not None and self._template_file.refused is not None:
                    self._on_template(self._template_file.refused)
            case CatchUp():
                self._nursery.start_soon(self._catch_up, command.loaded_at_ns)
            case ReloadOutcome():
                self._system.monitoring.on_reload_outcome(command)
                if self._template_file is not None:
                    self._template_file.on_reload_outcome(command)
                if self._roles.resolver is not None:
                    self._roles.resolver.on_reload_result(command)
            case ReloadRejections():
                self._system.monitoring.rejections = command
            case SendToHub():
                if self._hub_channel is not None:
                    self._hub_channel.on_supervisor_message(command)
            case StreamsReady():
                self._opening.on_report(command.opening_accounts)
            case AccountLookupDone():
                self._on_lookup_done(command.account)
            case LookupAccount():
                return  # handled by the resolver
            case _:
                assert_never(command)

    async def _catch_up(self, loaded_at_ns: int) -> None:
        """Acknowledge once this router has the interest that a reload has added, such as that of the JetStream API."""
        await self._roles.receive_from_first_router()
        self._send(ReloadAck(loaded_at_ns=loaded_at_ns))

    async def reload(self, options: Options, *, loaded_ns: int) -> None:
        """Apply new options to every component, or log an error and change nothing if one rejects them."""
        try:
            config = await self._config.prepare_in_steps(options)
            handshakers, layers = (
                self._listeners.prepare(options),
                self._cluster.prepare(options, self._ocsp.checks_for),
            )
            leaf_options = self._choose_leaf_options(options)
            leaf_config = self._leafnodes.prepare(leaf_options, config.directory, self._ocsp.checks_for)
            ocsp, issuers = self._ocsp.prepare(options), _prepare_issuers(options)
        except ValueError as error:
            self._core.log.error(f"Failed to apply the new configuration: {error}")
            return
        previous = self._config.options
        self._config.apply(options, config)
        self._apply_issuers(issuers)
        self._follow_cluster_time()
        self._ocsp.apply(ocsp)
        self._cluster.reload(layers)
        self._listeners.apply(handshakers)
        self._leafnodes.apply(leaf_config)
        self._start_edge()
        if self._site_settings is not None:
            self._site_settings.on_reload()
        if self._mqtt is not None:
            self._mqtt.reload(options)
        close_unpinned(self._core, self._topology, old=previous, new=options)
        self._system.reload(options, loaded_ns=loaded_ns)

    def _change_accounts(self, changes: AccountChanges, *, loaded_ns: int) -> None:
        """Apply an update from the resolver without visiting the other accounts."""
        if self._shared_accounts is not None:
            self._shared_accounts.on_added(
                name for name in changes.names if name not in self._config.directory.accounts
            )
        try:
            self._config.change_accounts(changes)
        except ValueError as error:
            self._core.log.error(f"Failed to apply the changed accounts: {error}")
            return
        self._cluster.change_accounts(changes.names)
        self._leafnodes.change_accounts(changes.names, self._config.directory)
        self._system.change_accounts(changes.names, self._config.options, loaded_ns=loaded_ns)

    def _enter_lame_duck(self) -> None:
        self._system.events.lame_duck()
        self._listeners.close()
        self._leafnodes.enter_lame_duck()
        self._cluster.enter_lame_duck()
        self._config.enter_lame_duck()
        self._roles.enter_lame_duck()
        self._nursery.start_soon(self._evict_clients)

    async def _evict_clients(self) -> None:
        core, options = self._core, self._config.options
        grace_ns, duration_ns = options.lame_duck_grace_ns, options.lame_duck_duration_ns
        await evict_clients(
            core.engine, core.connect_handler.config, core.log, grace_ns=grace_ns, duration_ns=duration_ns
        )
        await self._leafnodes.wait_moved()
        await self._cluster.wait_gateways_moved()
        self._send(Finished())

    async def _prepare_stop(self, timeout_ns: int) -> None:
        self._listeners.close()
        self._leafnodes.close_listener()
        self._cluster.close_listeners()
        await self._listeners.wait_closed()
        self._core.engine.track_requests()
        if waits_for_jetstream(self._plan.options) and not self._plan.is_separate:
            self._core.engine.close_unserved_clients()
        if self._mqtt is not None:
            self._mqtt.close_connections()
            await self._mqtt.wait_until_released(timeout_s=timeout_ns / 1e9)
        self._send(Finished())

    async def _stop(self, grace_ns: int) -> None:
        self._dispatcher.dispatch_pending()
        self._system.events.shutdown()
        await self._roles.receive_from_first_router()
        await close_clients(self._core.engine, grace_ns=grace_ns)
        await self._roles.wait_for_further_routers()
        while self._dispatcher.dispatch_pending():
            pass  # drain all events so that every close is logged
        await flush_servers(self._core.engine)
        self._nursery.cancel_scope.cancel()

    # Callbacks from the components.

    def _cluster_changed(self, advertised: AdvertisedCluster) -> None:
        """Advertise a changed cluster name or URL list to new and existing clients."""
        if configured_cluster(self._config.options) is None and self._cluster.remote_clusters() is None:
            return
        self._roles.cluster_changed(advertised)
        renamed = self._config.advertise(advertised)
        self._leafnodes.cluster_changed(advertised, renamed=renamed)
        self._listeners.refresh()
        broadcast_info(self._core.engine, self._core.connect_handler.config)

    def _on_message(self, event: Delivery) -> None:
        if self._callouts.on_message(event) or (self._mqtt is not None and self._mqtt.on_message(event)):
            return
        if self._edge is not None and self._edge.on_message(event):
            return
        if self._roles.resolver is None or not self._roles.resolver.handle_event(event):
            self._system.on_message(event)

    def _request_account(self, account: str) -> None:
        if self._roles.resolver is not None:
            self._roles.resolver.look_up(account)
        else:
            self._send(LookupAccount(account=account))

    def _on_lookup_done(self, account: str) -> None:
        if self._shared_accounts is not None and self._lookup.is_awaited(account):
            self._shared_accounts.on_lookup_done(account)
        else:
            self._lookup.complete(account)

    def _request_reload(self, request_id: int) -> None:
        self._send(RequestReload(request_id=request_id))

    def _fail(self, text: str) -> None:
        """Report a fatal error that a restart would not fix, and stop."""
        self._send(Failed(text=text))
        self._nursery.cancel_scope.cancel()

    def _send(
        self, message: Ready | Failed | Finished | ReloadAck | RequestReload | LookupAccount | ReceivedFromHub
    ) -> None:
        if self._channel is not None:
            self._channel.send(message)
