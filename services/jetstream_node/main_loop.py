"""Main loop of the JetStream role: startup, engine events, supervisor commands and shutdown."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, assert_never

import trio
from msgspec.structs import replace

from natsfleet.jetstream_node.api.serving.subscriptions import ApiSubscriptions
from natsfleet.jetstream_node.cluster.account_loading import AccountLoading
from natsfleet.jetstream_node.lifecycle import JetStreamNode, RoleExit
from natsfleet.jetstream_node.low_memory import LowMemory
from natsfleet.jetstream_node.replicas.transfers import migrate_leaders
from natsfleet.jetstream_node.resources import NodeResources, register_accounts
from natsfleet.jetstream_node.streams.accounts import (
    AccountWarnings,
    apply_account_limits,
    remove_accounts,
    update_accounts,
)
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.transport.router_link import RouterLink
from natsfleet.jetstream_node.transport.tags import ANNOUNCEMENT_TAG, LOAD_ACCOUNT_TAG
from natsfleet.jetstream_node.wiring import build_api, build_core, build_monitoring
from natsfleet.shared.accounts.jwt_relay import AccountRelay
from natsfleet.shared.accounts.registry import account_names, restricted_accounts, system_account
from natsfleet.shared.config.options.node import Options, needs_resolver_role
from natsfleet.shared.engine.events import (
    ConnectionClosed,
    Delivery,
    Event,
    InterestChanged,
    PeerInfoReceived,
    SlowConsumer,
)
from natsfleet.shared.engine.messages import REQUEST_TAG, Subscription
from natsfleet.shared.engine.operations import HearHub, OverrulingTime
from natsfleet.shared.files.atomic_write import CorruptFileError
from natsfleet.shared.process.control import (
    AccountLookupDone,
    CatchUp,
    ControlChannel,
    Finished,
    LameDuck,
    LookupAccount,
    PrepareStop,
    Ready,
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
from natsfleet.shared.process.role_plan import JETSTREAM_ROLE, Identity, RolePlan
from natsfleet.shared.process.stall_detector import StallDetector, StepCount
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.process.usage_reports import report_usage
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.role_link.info import is_link
from natsfleet.shared.system.reports import TierReport, describe_missing_tier
from natsfleet.shared.system.server_info import server_info
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.wire.internal_subjects import INTERNAL_ERRORS, LOAD_ACCOUNT, LONG_STEPS, META_GROUP, ROLE_USAGE

if TYPE_CHECKING:
    from natsfleet.jetstream_node.declarations.applier import DeclarationApplier
    from natsfleet.jetstream_node.tiers.service import TierService
    from natsfleet.jetstream_node.transport.raft_connections import RaftConnections
    from natsfleet.shared.config.jwt.account_changes import AccountChanges
    from natsfleet.shared.system.reports import UnappliedDeclaration

EVENTS_MAX: Final = 64
"""Events per turn of the event loop. A request that takes several turns waits for this many others in each."""
RECOVERY_TIMEOUT_S: Final = 2.0
"""Time that a clustered node waits for its streams to recover before it continues startup."""
PROGRESS_INTERVAL_S: Final = 0.1
"""How often a single node that is starting tells its routers which accounts it serves."""
JOIN_TIMEOUT_S: Final = 5.0
"""How long the role waits for routes to the other nodes before it reports that it is ready."""
DECLARATIONS_TIMEOUT_S: Final = 2.0
"""How long a single node waits for its declared streams before it reports that it is ready."""
RELOAD_FLUSH_TIMEOUT_S: Final = 2.0
"""How long a reload waits for the router to confirm the new subscriptions. The supervisor waits no longer either."""
LAST_OUTPUT_TIMEOUT_S: Final = 1.0
POLL_S: Final = 0.02
CLUSTER_TIME_INTERVAL_S: Final = 1.0


class JetStreamService:
    """Connects a `JetStreamNode` to the engine, the router and the supervisor."""

    def __init__(self, plan: RolePlan, channel: ControlChannel | None, resources: NodeResources) -> None:
        options, log, accounts = plan.options, resources.log, dict[int, Account]()
        update_accounts(accounts, options, resources.numbers)
        self._plan = plan
        self._channel = channel
        self._scope = trio.CancelScope()
        self._exit = RoleExit(self._scope, channel, log)
        self._router = router = RouterLink(plan, resources.engine, log)
        self._core = core = build_core(resources, options, plan.identity, accounts)
        self._account_warnings = AccountWarnings(log, core.settings)
        self._account_warnings.check(options.accounts)
        log.on_internal_error = partial(core.publisher.broadcast, INTERNAL_ERRORS, JETSTREAM_ROLE.encode())
        self._restrict_reads(restricted_accounts(options))
        self._api = api = build_api(core)
        self._backup_access = api.backup_access
        self._configure_backups(options)
        self._node = JetStreamNode(core, api, self._exit, expected_nodes=lambda: router.info.expected_nodes)
        listen = partial(api.server.listen, resources.worker)
        self._subscriptions = ApiSubscriptions(
            listen, accounts, core.meta.machine, router, nodes=core.nodes, meta_group=core.meta_group, log=log
        )
        self._subscriptions.configure(options, standalone=core.settings.standalone)
        operators = options.operators
        self._loading = AccountLoading(
            core.registry,
            core.leaders,
            core.publisher,
            resources.worker,
            domain=core.settings.domain,
            look_up=self._look_up,
            machine=core.meta.machine if operators.has_dynamic_resolver and not operators.is_full else None,
        )
        self._raft_connections = raft = _build_raft_connections(plan, resources, standalone=core.settings.standalone)
        info = server_info(options, plan.identity)
        self._monitoring = build_monitoring(
            core,
            api,
            router,
            info,
            self._loading,
            raft.report if raft else list,
            self._list_unapplied,
            self._report_tiers,
        )
        self._tiers: TierService | None = None
        self._has_tiers = trio.Event()
        self._configure_tiers(options)
        self._declarations: DeclarationApplier | None = None
        self._has_declarations = trio.Event()
        self._configure_declarations(options)
        self._resolver: AccountRelay | None = None
        system = system_account(options)
        if plan.is_separate and needs_resolver_role(options) and channel is not None and system is not None:
            self._resolver = AccountRelay(plan, channel, resources.engine, account=resources.numbers.number(system))

    async def serve(self) -> int:
        """Run until the supervisor stops the role or exits. Return the exit code."""
        try:
            self._node.load()
        except (OSError, ValueError, CorruptFileError) as error:
            self._exit.halt(f"Can't start JetStream: {error}")
            return self._exit.code
        with self._scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_events, nursery, name="events")
                self._start_stall_detector(nursery)
                if self._plan.is_separate:
                    publish = partial(self._core.publisher.broadcast, ROLE_USAGE)
                    nursery.start_soon(report_usage, JETSTREAM_ROLE, self._plan.node_pid, publish, trio.sleep)
                nursery.start_soon(self._core.disk_stalls.run)
                self._start_clustering(nursery)
                self._start_loading_accounts(nursery)
                await self._node.start(nursery)
                self._start_memory_watch(nursery)
                nursery.start_soon(self._run_tiers, name="tiers")
                await nursery.start(self._monitoring.run)
                nursery.start_soon(self._router.run, self._on_connected, name="router")
                nursery.start_soon(self._start_up, nursery)
                if self._channel is not None:
                    handle_command = partial(self._handle_command, self._channel, nursery)
                    await run_control(self._channel, handle_command, options=self._plan.options)
                    self._scope.cancel()
        self._core.resources.worker.stop()
        if self._core.nodes.local.is_leaving:
            await self._flush_last_output()
        self._core.resources.engine.stop()
        return self._exit.code

    async def _flush_last_output(self) -> None:
        """Wait until the router has what the worker has sent while it stopped, such as the ends of pull requests."""
        engine = self._core.resources.engine

        async def take_confirmations() -> None:
            while True:
                await trio.lowlevel.wait_readable(engine.events_fd)
                for event in engine.events(at_most=EVENTS_MAX):
                    if isinstance(event, InterestChanged):
                        self._core.interest.on_interest(event.watch, event.interested)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(take_confirmations)
            with trio.move_on_after(LAST_OUTPUT_TIMEOUT_S):
                # The first request may overtake output that the engine has not taken from the worker yet.
                for _ in range(2):
                    await self._core.interest.flush(next(iter(self._core.registry.accounts)))
            nursery.cancel_scope.cancel()

    def _count_long_step(self, count: StepCount) -> None:
        self._core.publisher.broadcast(LONG_STEPS, count.encode(JETSTREAM_ROLE))

    # Startup.

    def _start_stall_detector(self, nursery: trio.Nursery) -> None:
        log, find_stream = self._core.resources.log, self._core.registry.describe_group
        detector = StallDetector(log, self._channel, count=self._count_long_step, find_stream=find_stream)
        nursery.start_soon(detector.run, self._plan.options.fleet.long_step_ns, name="stall detector")

    def _start_memory_watch(self, nursery: trio.Nursery) -> None:
        core = self._core
        low_memory = LowMemory(core.nodes, core.meta.machine, core.store, core.settings, core.resources.log)
        nursery.start_soon(low_memory.run, self._plan.node_pid, name="memory")

    def _start_clustering(self, nursery: trio.Nursery) -> None:
        core = self._core
        if not core.settings.standalone:
            nursery.start_soon(migrate_leaders, core.meta.machine, core.nodes, core.leaders, core.transfers)
            nursery.start_soon(self._report_cluster_time, name="cluster time")
        if self._raft_connections is not None:
            nursery.start_soon(self._raft_connections.run, core.publisher.subjects.raft(core.leaders.local_id))
        if core.nodes.local.has_gateway and (system := core.publisher.system) is not None:
            subjects = core.publisher.subjects
            core.store.subscribe(
                [
                    Subscription(system, subjects.domain_hello, ANNOUNCEMENT_TAG),
                    Subscription(system, META_GROUP, ANNOUNCEMENT_TAG, subjects.group_id),
                ]
            )
            # Interest and requests cross a gateway on different connections, so a request could overtake its inbox.
            core.requester.open_inbox(system, subjects.inbox_prefix(core.leaders.local_id))

    async def _report_cluster_time(self) -> None:
        """Keep the router from admitting expired credentials because this node's clock is behind."""
        while True:
            await wait_for_tick(CLUSTER_TIME_INTERVAL_S)
            if self._router.info.wants_cluster_time:
                self._router.report_cluster_time(await self._core.store.operate(OverrulingTime()))

    def _start_loading_accounts(self, nursery: trio.Nursery) -> None:
        operators, system = self._plan.options.operators, self._core.publisher.system
        if operators.enabled and system is not None:
            self._core.store.subscribe([Subscription(system, LOAD_ACCOUNT, LOAD_ACCOUNT_TAG)])
            nursery.start_soon(self._loading.remove_markers)
        nursery.start_soon(self._loading.load_stream_owners)

    def _look_up(self, account: str) -> None:
        if self._resolver is not None:
            self._resolver.look_up(account)
        elif self._channel is not None:
            self._channel.send(LookupAccount(account=account))

    async def _start_up(self, nursery: trio.Nursery) -> None:
        """Open this node's streams, then report readiness. In a cluster, the wait for peers is bounded."""
        core, served = self._core, trio.Event()
        nursery.start_soon(self._start_replicas, nursery, served)
        await self._router.info_received.wait()
        if core.settings.standalone:
            await self._serve_open_accounts(served)
        # In a cluster, peers leave requests to this node as soon as it is back online.
        self._subscriptions.enable()
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            await served.wait()
        core.source_links.enable()
        nursery.start_soon(self._apply_declarations, served, name="declarations")
        if core.settings.standalone and self._declarations is not None:
            with trio.move_on_after(DECLARATIONS_TIMEOUT_S):
                await self._declarations.has_tried.wait()
        # Announcements use the system account's route, but clients need the route of their own account too.
        with trio.move_on_after(JOIN_TIMEOUT_S):
            while not all(
                self._router.info.reaches(peer.server_id, peer.cluster) for peer in core.nodes.online_nodes()[1:]
            ):
                await trio.sleep(POLL_S)
        await self._monitoring.publish_stats()
        await core.interest.flush(next(iter(core.registry.accounts)))
        self._router.announce_streams()
        if self._channel is not None:
            self._channel.send(Ready())

    async def _serve_open_accounts(self, served: trio.Event) -> None:
        """Wait until all streams are served. If that takes long, let the routers admit the accounts whose own ones are."""
        reported: tuple[str, ...] = ()
        while True:
            with trio.move_on_after(PROGRESS_INTERVAL_S):
                return await served.wait()
            if (opening := self._node.list_opening_accounts()) not in ((), reported) and self._channel is not None:
                self._subscriptions.enable(except_accounts=opening)
                await self._core.interest.flush(next(iter(self._core.registry.accounts)))
                self._channel.send(StreamsReady(opening_accounts=opening))
                reported = opening

    async def _start_replicas(self, nursery: trio.Nursery, served: trio.Event) -> None:
        await self._node.catch_up()
        apply_account_limits(self._core.registry.accounts.values(), self._core.resources.worker)
        self._subscriptions.update()
        await self._node.open_streams(nursery)
        served.set()

    # Declared streams.

    def _configure_declarations(self, options: Options) -> None:
        if self._declarations is None and (options.fleet.declarations or options.fleet.edge):
            from natsfleet.jetstream_node.declarations.applier import (
                DeclarationApplier,  # Lazy import: few nodes have any.
            )

            self._declarations = DeclarationApplier(self._core, self._api, self._router, self._look_up)
            self._has_declarations.set()
        if self._declarations is not None:
            self._declarations.configure(options)
        else:
            self._core.nodes.update_local(template="")

    async def _apply_declarations(self, served: trio.Event) -> None:
        await served.wait()
        await self._has_declarations.wait()
        assert self._declarations is not None
        await self._declarations.run()

    def _list_unapplied(self) -> list[UnappliedDeclaration]:
        return self._declarations.list_unapplied() if self._declarations is not None else []

    # Tiers.

    def _configure_tiers(self, options: Options) -> None:
        self._core.settings.storage_tiers = {tier.name for tier in options.fleet.tiers}
        self._core.settings.tier_object_bytes = options.fleet.tier_object_bytes
        if self._tiers is None and options.fleet.tiers:
            from natsfleet.jetstream_node.tiers.service import create_service  # Lazy import: few nodes have any.

            self._tiers = create_service(self._core)
            self._has_tiers.set()
        if self._tiers is not None:
            self._tiers.configure(options.fleet)

    async def _run_tiers(self) -> None:
        await self._has_tiers.wait()
        assert self._tiers is not None
        await self._tiers.run()

    def _report_tiers(self) -> TierReport:
        report = self._tiers.report() if self._tiers is not None else TierReport()
        missing = self._core.surveyor.result.needed_tiers - {each.name for each in report.tiers}
        return replace(report, tiers=[*report.tiers, *map(describe_missing_tier, sorted(missing))])

    # Supervisor commands.

    async def _handle_command(self, channel: ControlChannel, nursery: trio.Nursery, command: SupervisorCommand) -> None:
        match command:
            case Stop():
                if self._core.settings.standalone:
                    # No other node would answer, and the routers would keep the clients that wait for it.
                    self._subscriptions.disable()
                await self._node.shut_down()
                self._scope.cancel()
            case LameDuck():
                await self._node.transfer_leadership()
                channel.send(Finished())
            case Reload():
                if command.changes is None:
                    self._reload(command.options)
                else:
                    self._change_accounts(command.options, command.changes)
                self._loading.on_accounts_changed()
                nursery.start_soon(self._acknowledge_reload, channel, command.loaded_at_ns)
            case ReloadOutcome():
                if self._resolver is not None:
                    self._resolver.on_reload_result(command)
            case (
                StreamsReady()
                | CatchUp()
                | ReloadRejections()
                | SendToHub()
                | PrepareStop()
                | LookupAccount()
                | AccountLookupDone()
            ):
                return
            case _:
                assert_never(command)

    async def _acknowledge_reload(self, channel: ControlChannel, loaded_at_ns: int) -> None:
        """Acknowledge once the router has the new accounts' subscriptions. Until then, they have "no responders"."""
        with trio.move_on_after(RELOAD_FLUSH_TIMEOUT_S):
            await self._core.interest.flush(next(iter(self._core.registry.accounts)))
        channel.send(ReloadAck(loaded_at_ns=loaded_at_ns))

    def _reload(self, options: Options) -> None:
        """Apply reloaded log levels, accounts, tags and limits."""
        if options.jetstream is None:
            return  # a reload cannot disable JetStream
        resources, accounts = self._core.resources, self._core.registry.accounts
        resources.log.debug_enabled, resources.log.trace_enabled = options.log.debug, options.log.trace
        if self._resolver is not None:
            self._resolver.options = options
        if self._raft_connections is not None and options.cluster is not None:
            self._raft_connections.tls = options.cluster.tls
        register_accounts(resources.engine, options, resources.numbers)
        update_accounts(accounts, options, resources.numbers)
        configured = set(account_names(options))
        remove_accounts(account for account in accounts.values() if account.name not in configured)
        apply_account_limits(accounts.values(), resources.worker)
        self._account_warnings.check(options.accounts)
        self._restrict_reads(restricted_accounts(options))
        self._configure_backups(options)
        self._core.requester.use_scopes = options.feature_flags.js_api_reply_v2
        self._core.settings.max_payload = options.max_payload_bytes
        self._core.nodes.update_local(tags=options.server_tags)
        self._monitoring.reload(server_info(options, self._plan.identity))
        self._node.reload(options.jetstream)
        self._subscriptions.configure(options, standalone=self._core.settings.standalone)
        self._configure_tiers(options)
        self._configure_declarations(options)

    def _change_accounts(self, options: Options, changes: AccountChanges) -> None:
        """Apply an update from the resolver. Streams are visited only if it can affect one."""
        resources, registry = self._core.resources, self._core.registry
        if self._resolver is not None:
            self._resolver.options = options
        changed = changes.accounts
        removed = list(filter(None, map(registry.find_account, changes.removed)))
        remove_accounts(removed)
        subset = replace(options, accounts=changed)
        register_accounts(resources.engine, subset, resources.numbers)
        update_accounts(registry.accounts, subset, resources.numbers)
        accounts = [registry.accounts[resources.numbers.number(account.name)] for account in changed]
        apply_account_limits(accounts, resources.worker)
        self._account_warnings.check(changed)
        unchanged = self._core.lifecycle.restricted_accounts - {account.name for account in changed}
        self._restrict_reads(unchanged | restricted_accounts(subset))
        has_unregistered = len(registry.by_group) < len(self._core.meta.machine.assignments)
        has_streams = any(account.streams for account in (*accounts, *removed))
        if options.jetstream is not None and (has_unregistered or has_streams):
            self._node.reload(options.jetstream)
        self._subscriptions.update()

    def _configure_backups(self, options: Options) -> None:
        look_up = self._look_up if options.operators.has_dynamic_resolver else None
        self._backup_access.configure(options.fleet.backup_grant, look_up=look_up)
        self._core.settings.backup_interval_ns = options.fleet.backup_interval_ns
        self._core.settings.metrics_objects_max = options.fleet.metrics_objects_max

    def _restrict_reads(self, names: frozenset[str]) -> None:
        resources = self._core.resources
        resources.engine.set_restricted_accounts([resources.numbers.number(name) for name in names])
        self._core.lifecycle.set_restricted_accounts(names)

    # Engine and router events.

    async def _run_events(self, nursery: trio.Nursery) -> None:
        engine = self._core.resources.engine
        while True:
            await trio.lowlevel.wait_readable(engine.events_fd)
            for event in engine.events(at_most=EVENTS_MAX):
                self._handle_event(event, nursery)
            self._node.after_events(dropped=engine.dropped_events())

    def _handle_event(self, event: Event, nursery: trio.Nursery) -> None:
        match event:
            case Delivery(tag=tag):
                try:
                    if tag == LOAD_ACCOUNT_TAG:
                        self._loading.on_request(event)
                    elif self._resolver is None or not self._resolver.handle_event(event):
                        (self._node if tag >= REQUEST_TAG else self._monitoring).on_message(event)
                    if tag == ANNOUNCEMENT_TAG:
                        self._subscriptions.on_announcement()
                except Exception as error:
                    report_internal_error(self._core.resources.log, "a JetStream subscription", error)
            case InterestChanged(watch, interested):
                self._core.interest.on_interest(watch, interested)
            case PeerInfoReceived(json=text):
                self._on_router_info(text, nursery)
            case ConnectionClosed(cid=cid) if self._raft_connections is not None and not is_link(cid):
                self._raft_connections.on_closed(event)
            case ConnectionClosed(reason=reason, detail=detail):
                self._router.on_closed(detail or reason.text)
            case SlowConsumer(text=text):
                self._core.resources.log.warn(f"JetStream: {text}")

    def _on_connected(self, identity: Identity) -> None:
        self._monitoring.set_identity(identity)
        self._core.nodes.announce(identity.server_id)
        if self._resolver is not None:
            self._resolver.synchronize()

    def _on_router_info(self, text: bytes, nursery: trio.Nursery) -> None:
        before = self._router.info
        self._router.on_info(text)
        info = self._router.info
        self._core.meta_group.supercluster.on_router_info(info)
        disconnected = tuple(sorted(info.disconnected_accounts))
        self._core.nodes.update_local(disconnected_accounts=disconnected)
        self._core.nodes.announce()
        if info.hub_time_ns:
            self._core.store.operate_nowait(HearHub(info.hub_time_ns))
        if info.joins_nats_server:
            self._core.meta_group.forbid_bootstrap()
        self._subscriptions.on_router_info(info)
        # Under a shared supervisor, lame duck mode and reloads arrive as control commands instead.
        if self._plan.is_separate and info.lame_duck and not before.lame_duck:
            nursery.start_soon(self._node.transfer_leadership)
        if self._plan.is_separate and info.reloaded_ns > before.reloaded_ns and self._channel is not None:
            self._channel.send(RequestReload(request_id=0))


def _build_raft_connections(plan: RolePlan, resources: NodeResources, *, standalone: bool) -> RaftConnections | None:
    """A router can pass a socket only to a role under the same supervisor."""
    if plan.options.cluster is None or standalone or plan.is_separate:
        return None
    from natsfleet.jetstream_node.transport.raft_connections import RaftConnections  # Lazy import: it loads TLS.

    return RaftConnections(LinkDialer(plan, resources.log), resources.engine, plan.options.cluster.tls, resources.log)
