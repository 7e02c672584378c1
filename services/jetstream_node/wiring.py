"""Constructs the parts of the JetStream role in three layers: replication, the API and monitoring.

The structs here are only for `node` and `service`. Every other part receives the few collaborators that it uses.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from natsfleet.jetstream_node.api.handlers.backups import BackupHandlers
from natsfleet.jetstream_node.api.handlers.cluster import ClusterHandlers
from natsfleet.jetstream_node.api.handlers.consumers import ConsumerHandlers
from natsfleet.jetstream_node.api.handlers.metadata_check import MetadataCheck
from natsfleet.jetstream_node.api.handlers.offline_consumers import OfflineConsumerHandlers
from natsfleet.jetstream_node.api.handlers.rescue import RescueHandler
from natsfleet.jetstream_node.api.handlers.staged_streams import StagedStreams
from natsfleet.jetstream_node.api.handlers.stream_export import ExportHandler
from natsfleet.jetstream_node.api.handlers.stream_import import ImportHandler
from natsfleet.jetstream_node.api.handlers.stream_plan import PlanHandler
from natsfleet.jetstream_node.api.handlers.streams import StreamHandlers
from natsfleet.jetstream_node.api.maintenance import Maintenance
from natsfleet.jetstream_node.api.meta_leader.account_purge import AccountPurger
from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.moves import StreamMover
from natsfleet.jetstream_node.api.meta_leader.node_removal import NodeRemover
from natsfleet.jetstream_node.api.serving.backup_access import BackupAccess
from natsfleet.jetstream_node.api.serving.dispatcher import ApiDispatcher
from natsfleet.jetstream_node.api.serving.endpoint_table import ENDPOINTS, Handlers
from natsfleet.jetstream_node.api.serving.engine_reads import EngineReads
from natsfleet.jetstream_node.api.serving.routing import RequestRouter
from natsfleet.jetstream_node.api.serving.server import ApiServer
from natsfleet.jetstream_node.api.serving.terms import RequestTerms
from natsfleet.jetstream_node.backup.aborted_restores import RestoreWatch
from natsfleet.jetstream_node.backup.transfer import BackupTransfers
from natsfleet.jetstream_node.cluster.account_loading import AccountLoading
from natsfleet.jetstream_node.cluster.api_counts import ApiCountExchange
from natsfleet.jetstream_node.cluster.info import ClusterContext
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.meta_group import MetaGroup
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.cluster.roster import Roster
from natsfleet.jetstream_node.cluster.usage_exchange import UsageExchange
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange
from natsfleet.jetstream_node.monitoring.collector import StatsCollector
from natsfleet.jetstream_node.monitoring.findings import Inspector
from natsfleet.jetstream_node.monitoring.groupz import GroupReporter
from natsfleet.jetstream_node.monitoring.health import HealthMonitor
from natsfleet.jetstream_node.monitoring.incidents import IncidentReporter
from natsfleet.jetstream_node.monitoring.pages import MonitoringPages
from natsfleet.jetstream_node.monitoring.streamz import StreamLister
from natsfleet.jetstream_node.monitoring.survey import Surveyor
from natsfleet.jetstream_node.monitoring.system_endpoints import SystemEndpoints
from natsfleet.jetstream_node.replicas.claims import Claims
from natsfleet.jetstream_node.replicas.disk_stalls import DiskStallWatch
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.replicas.swaps import Swaps
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.jetstream_node.resources import NodeResources, cluster_subjects
from natsfleet.jetstream_node.rpc.handlers import RpcHandlers
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.rpc.server import RpcServer
from natsfleet.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from natsfleet.jetstream_node.storage.key_files import KeyRotation
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.registry import Account, Registry
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.subjects import DeadLetterSubjects
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.jetstream_node.transport.publisher import Publisher, WakeupBatcher
from natsfleet.jetstream_node.transport.requester import Requester
from natsfleet.jetstream_node.transport.router_link import RouterLink
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import Identity
from natsfleet.shared.system.reports import RaftConnection, TierReport, UnappliedDeclaration
from natsfleet.shared.system.server_info import ServerInfo
from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX


class Core(Struct, frozen=True, kw_only=True):
    """The parts that keep this node's replicas in line with the cluster."""

    resources: NodeResources
    settings: NodeSettings
    publisher: Publisher
    registry: Registry
    store: WorkerClient
    meta: MetaStore
    rotation: KeyRotation
    leaders: LeaderTracker
    nodes: Membership
    meta_group: MetaGroup
    requester: Requester
    interest: InterestWatches
    source_links: SourceLinks
    lifecycle: StreamLifecycle
    reconciler: Reconciler
    info_builder: InfoBuilder
    rpc_server: RpcServer
    rpc: PeerRpc
    incidents: IncidentReporter
    surveyor: Surveyor
    disk_stalls: DiskStallWatch
    reads: EngineReads
    claims: Claims
    transfers: LeaderTransfers
    swaps: Swaps
    usage: UsageExchange
    assignment_listeners: list[Callable[[AssignmentChange], None]]
    """For the parts that are loaded only on demand. Each is called after the registry has the change."""


class Api(Struct, frozen=True, kw_only=True):
    """The parts that serve `$JS.API`."""

    server: ApiServer
    router: RequestRouter
    dispatcher: ApiDispatcher
    streams: StreamHandlers
    terms: RequestTerms
    assigner: StreamAssigner
    mover: StreamMover
    remover: NodeRemover
    purger: AccountPurger
    backups: BackupTransfers
    backup_access: BackupAccess


def build_core(resources: NodeResources, options: Options, identity: Identity, accounts: dict[int, Account]) -> Core:
    """Construct the replication layer. No task is started."""
    worker, file, log = resources.worker, resources.node_file, resources.log

    def find_store_format() -> int:
        if meta.machine.has_held_streams:
            return meta.machine.store_format
        return min(node.store_format_max for node in nodes.online_nodes())

    settings = NodeSettings(
        options,
        name=identity.server_name or identity.server_id,
        directory=resources.directory,
        memory_bytes=resources.memory_bytes,
        file_bytes=resources.file_bytes,
        find_store_format=find_store_format,
    )
    domain, system = settings.domain, next((account for account in accounts.values() if account.is_system), None)
    publisher = Publisher(
        resources.engine, cluster_subjects(options, file), system=system.number if system else None, domain=domain
    )

    def on_leader_change(group: int) -> None:
        reads.on_leader_change(group)
        claims.on_leader_change(group)
        transfers.on_leader_change(group)

    registry, leaders = Registry(accounts), LeaderTracker(file.node_id, on_leader_change)
    dead_letters = DeadLetterSubjects(publisher.subjects, system=publisher.system)
    wakeups = WakeupBatcher(resources.engine)
    store = WorkerClient(
        worker,
        account_id_of=resources.numbers.number,
        domain=domain,
        payload_bytes_max=lambda: settings.max_payload,
        dead_letters=dead_letters,
        log=log,
        defer=wakeups.defer,
        qualified_acks=options.feature_flags.js_ack_fc_v2,
    )

    assignment_listeners = list[Callable[[AssignmentChange], None]]()

    def on_change(change: AssignmentChange) -> None:
        registry.apply(change)
        reads.on_assignment_change(change)
        usage.on_assignment_change(change)
        for listener in assignment_listeners:
            listener(change)
        swaps.on_assignment_change(change)
        reconciler.on_assignment_change(change)
        if change.after is not None:
            lifecycle.mark_changed(change.after.group)
        meta_group.announce_first_stream()

    def can_checkpoint() -> bool:
        # The checkpoint is written on this thread, which must keep responding while the disk does not.
        return reconciler.is_idle() and not nodes.local.is_stalled

    directory, keys = resources.directory, resources.keys
    rotation = KeyRotation(
        store, directory, keys, master_key=settings.options.encryption_key, random_bytes=resources.random_bytes, log=log
    )
    meta = MetaStore(
        store,
        directory,
        keys=keys,
        on_change=on_change,
        can_checkpoint=can_checkpoint,
        on_format=rotation.on_format,
        on_purges=registry.set_purges,
    )
    requester = Requester(store, publish=resources.engine.publish, use_scopes=options.feature_flags.js_api_reply_v2)
    interest = InterestWatches(store)
    surveyor = Surveyor(store, resources.engine, registry, settings, log)
    source_links = SourceLinks(store, requester, interest, domain=domain, log=log, harms=surveyor.harms)
    lifecycle = StreamLifecycle(
        store,
        domain=domain,
        source_links=source_links,
        dead_letters=dead_letters,
        advise=publisher.advise,
        hold_output=wakeups.hold,
        wait_for_router=interest.flush_briefly,
    )
    local = Announcement(
        node_id=worker.peer_id.node,
        storage_epoch=worker.peer_id.storage_epoch,
        incarnation=store.incarnation,
        name=settings.name,
        server_id=identity.server_id,
        cluster=settings.cluster,
        domain=domain,
        tags=options.server_tags,
        memory_bytes=settings.memory_bytes,
        file_bytes=settings.file_bytes,
        store_format_max=STORE_FORMAT_MAX,
        guest_of=file.guest_of,
        has_gateway=not settings.standalone and options.gateway is not None and options.gateway.port != 0,
        follows_claims=True,
        removes_nodes=True,
    )
    nodes = Membership(Roster(local), leaders, meta.machine, publisher, interest, log)
    reads = EngineReads(worker, accounts, leaders, nodes, settings)
    api_counts = ApiCountExchange(registry, publisher, node_id=file.node_id, collect_counts=reads.collect_counts)
    usage = UsageExchange(
        store,
        meta.machine,
        registry,
        publisher,
        api_counts,
        node_id=file.node_id,
        account_id_of=resources.numbers.number,
    )
    claims = Claims(worker, interest, registry, leaders, nodes, meta.machine, log, system=publisher.system)
    transfers = LeaderTransfers(store, leaders, claims, lifecycle)
    swaps = Swaps(store, leaders, claims, lifecycle, hold_output=wakeups.hold)
    reconciler = Reconciler(
        meta.machine,
        registry,
        store,
        lifecycle=lifecycle,
        leaders=leaders,
        claims=claims,
        swaps=swaps,
        log=log,
        domain=domain,
        is_in_other_cluster=nodes.is_in_other_cluster,
    )
    meta_group = MetaGroup(worker, file, nodes, leaders, meta, log)
    context = ClusterContext(
        cluster=settings.cluster,
        system_account=system.name if system else "",
        name_of=nodes.name_of,
        cluster_of=nodes.cluster_of,
        is_online=nodes.is_online,
        list_removed=lambda: meta.machine.removed,
        describe_snapshot=meta.describe_snapshot,
    )
    info_builder = InfoBuilder(
        store,
        source_links,
        leaders,
        domain=domain,
        name=settings.name,
        context=None if settings.standalone else context,
    )
    rpc_server = RpcServer(
        RpcHandlers(registry, store, meta, info_builder, lifecycle.consumer_index, swaps, settings),
        leaders,
        meta,
        reconciler,
        publisher,
        file,
        resources.log,
        RestoreWatch(registry, leaders, publisher),
    )
    return Core(
        resources=resources,
        settings=settings,
        publisher=publisher,
        registry=registry,
        store=store,
        meta=meta,
        rotation=rotation,
        leaders=leaders,
        nodes=nodes,
        meta_group=meta_group,
        requester=requester,
        interest=interest,
        source_links=source_links,
        lifecycle=lifecycle,
        reconciler=reconciler,
        info_builder=info_builder,
        rpc_server=rpc_server,
        rpc=PeerRpc(rpc_server, requester, nodes, meta, publisher, file),
        reads=reads,
        claims=claims,
        transfers=transfers,
        swaps=swaps,
        incidents=IncidentReporter(
            store,
            registry,
            nodes,
            info_builder,
            publisher.advise,
            log,
            is_unopened=reconciler.is_unopened,
            is_removed=lambda: meta.machine.removed.get(nodes.local.node_id) == nodes.local.incarnation,
        ),
        surveyor=surveyor,
        disk_stalls=DiskStallWatch(store.stalled_s, meta.machine, nodes, leaders, reconciler, transfers, log),
        usage=usage,
        assignment_listeners=assignment_listeners,
    )


def build_api(core: Core) -> Api:
    """Construct the API layer."""
    store, settings, publisher, log = core.store, core.settings, core.publisher, core.resources.log
    selector = PeerSelector(
        core.meta.machine, core.nodes, standalone=settings.standalone, unique_tag=settings.options.unique_tag
    )
    assigner = StreamAssigner(core.meta, selector, core.rpc, core.registry, core.leaders, publisher.advise, log)
    mover = StreamMover(assigner, core.meta.machine, selector, core.nodes, core.rpc, core.registry)
    remover = NodeRemover(
        assigner,
        mover,
        meta=core.meta,
        store=store,
        nodes=core.nodes,
        leaders=core.leaders,
        transfers=core.transfers,
        rpc=core.rpc,
        publisher=publisher,
        context=core.info_builder.context,
    )
    purger = AccountPurger(core.meta, assigner, core.leaders, log)
    capacity = Capacity(core.registry, settings)
    backups = BackupTransfers(
        store,
        publisher=publisher,
        interest=core.interest,
        log=log,
        spool_directory=settings.directory,
        max_payload=lambda: settings.max_payload,
        has_gateway=core.nodes.local.has_gateway,
    )
    staged = StagedStreams(assigner, capacity, selector, settings)
    handlers = Handlers(
        StreamHandlers(
            store,
            assigner,
            mover,
            core.rpc,
            core.info_builder,
            capacity,
            settings,
            staged,
            purger,
            core.meta,
            core.registry,
            core.nodes,
        ),
        ConsumerHandlers(
            core.lifecycle,
            store,
            info_builder=core.info_builder,
            capacity=capacity,
            settings=settings,
            meta=core.meta,
            interest=core.interest,
            metadata=MetadataCheck(
                core.meta, standalone=settings.standalone, has_system_account=publisher.system is not None
            ),
        ),
        ClusterHandlers(
            core.transfers, core.meta, assigner, mover, core.registry, core.nodes, settings, remover, purger
        ),
        BackupHandlers(store, assigner, purger, core.rpc, backups, capacity, settings, core.meta, log),
        PlanHandler(selector, core.rpc, core.registry, core.meta.machine, core.nodes, settings),
        ImportHandler(store, core.lifecycle, settings),
        ExportHandler(store, max_payload=lambda: settings.max_payload),
        RescueHandler(store, core.nodes, advise=publisher.advise, log=log),
        OfflineConsumerHandlers(core.meta, core.rpc, settings),
    )
    dispatcher = ApiDispatcher(
        (each if settings.standalone and each.needs_cluster else each.bind(handlers) for each in ENDPOINTS),
        on_error=core.surveyor.count_api_error,
    )
    router = RequestRouter(store, core.leaders, core.reconciler, core.nodes, standalone=settings.standalone)
    access = BackupAccess(dispatcher, core.registry, node=settings.name)
    terms = RequestTerms(store, core.leaders, core.transfers)
    server = ApiServer(
        dispatcher,
        core.registry,
        router,
        publisher,
        settings,
        log,
        store=store,
        reads=core.reads,
        claims=core.claims,
        terms=terms,
        backup_access=access,
    )
    return Api(
        server=server,
        router=router,
        dispatcher=dispatcher,
        streams=handlers.streams,
        terms=terms,
        assigner=assigner,
        mover=mover,
        remover=remover,
        purger=purger,
        backups=backups,
        backup_access=access,
    )


def build_monitoring(
    core: Core,
    api: Api,
    router: RouterLink,
    info: ServerInfo,
    loading: AccountLoading,
    list_connections: Callable[[], list[RaftConnection]],
    list_unapplied: Callable[[], list[UnappliedDeclaration]],
    report_tiers: Callable[[], TierReport],
) -> SystemEndpoints:
    """Construct the monitoring and maintenance endpoints."""
    accounts, machine, leaders = core.registry.accounts, core.meta.machine, core.leaders
    health = HealthMonitor(
        core.store, core.registry, core.reconciler, core.nodes, leaders, router, list_unloaded=loading.list_unloaded
    )
    collector = StatsCollector(accounts, core.store, core.info_builder, leaders, machine, backlog=api.server.backlog)
    inspector = Inspector(
        core.registry,
        core.nodes,
        leaders,
        core.info_builder,
        core.incidents,
        core.surveyor,
        core.settings,
    )
    return SystemEndpoints(
        core.resources.engine,
        core.publisher.system,
        info,
        MonitoringPages(accounts, collector, health, core.incidents, leaders, core.settings),
        GroupReporter(
            core.store,
            machine,
            core.nodes,
            leaders,
            health,
            inspector,
            core.info_builder.context,
            list_connections,
            list_unapplied,
            report_tiers,
        ),
        StreamLister(core.store, core.registry, core.nodes, leaders, core.info_builder),
        Maintenance(machine, core.nodes, leaders, core.reconciler, core.transfers, core.rpc, api.remover),
        log=core.resources.log,
        collect_counts=core.reads.collect_counts,
    )
