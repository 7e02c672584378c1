"""Builds and connects the components of the JetStream role, and routes stream worker events to them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from msgspec.structs import replace

from services.jetstream_node.api.assignments import StreamAssigner
from services.jetstream_node.api.cluster_handlers import ClusterHandlers
from services.jetstream_node.api.consumer_handlers import ConsumerHandlers
from services.jetstream_node.api.dispatcher import ApiDispatcher
from services.jetstream_node.api.import_handler import ImportHandler
from services.jetstream_node.api.maintenance import Maintenance
from services.jetstream_node.api.rescue_handler import RescueHandler
from services.jetstream_node.api.routing import RequestRouter
from services.jetstream_node.api.server import REQUEST_TAG, ApiServer
from services.jetstream_node.api.stream_handlers import StreamHandlers
from services.jetstream_node.backup.transfer import BackupTransfers
from services.jetstream_node.cluster.info import ClusterContext, build_meta_info
from services.jetstream_node.cluster.leaders import LeaderTracker
from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.cluster.roster import Roster
from services.jetstream_node.meta.announcement import Announcement
from services.jetstream_node.meta.state_machine import AssignmentChange, StreamAssignment
from services.jetstream_node.monitoring import jsz
from services.jetstream_node.monitoring.groupz import GroupReporter
from services.jetstream_node.monitoring.health import HealthMonitor
from services.jetstream_node.monitoring.system_endpoints import SystemEndpoints
from services.jetstream_node.replicas.lifecycle import StreamLifecycle
from services.jetstream_node.replicas.notifications import NotificationHandler
from services.jetstream_node.replicas.reconciler import Reconciler
from services.jetstream_node.replicas.stream_info import InfoBuilder
from services.jetstream_node.resources import NodeResources, cluster_subjects
from services.jetstream_node.rpc.handlers import RpcHandlers
from services.jetstream_node.rpc.peer_rpc import PeerRpc
from services.jetstream_node.sourcing.mirrors_and_sources import SourceLinks
from services.jetstream_node.storage.meta_store import MetaStore
from services.jetstream_node.storage.worker_client import WorkerClient
from services.jetstream_node.streams.advisories import Advisory, domain_leader_elected, leader_changed
from services.jetstream_node.streams.capacity import Capacity
from services.jetstream_node.streams.registry import Account, Consumer, Registry, Stream
from services.jetstream_node.transport.interest import InterestWatches
from services.jetstream_node.transport.requester import Requester
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.operations import Incident
from services.shared.engine.streams import META, PACKET
from services.shared.process.role_plan import Identity
from services.shared.system.server_info import server_info
from services.shared.telemetry.release import STORE_FORMAT_MAX
from services.shared.wire.internal_subjects import HELLO

ANNOUNCEMENT_TAG: Final = 4 << 32
"""Subscription tag for peer announcements."""
RPC_TAG: Final = 5 << 32
"""Subscription tag for RPC requests from peers."""


class Components:
    """The components of one JetStream node.

    `publish` takes an account, subject, reply subject and body. `advise` publishes an advisory. `meta_lock` serializes
    changes to the meta state.
    """

    def __init__(
        self,
        resources: NodeResources,
        options: Options,
        settings: JetStreamOptions,
        *,
        identity: Identity,
        accounts: dict[int, Account],
        cluster: str,
        publish: Callable[[int, bytes, bytes, bytes], None],
        advise: Callable[[int, Advisory], None],
        expected_nodes: Callable[[], int],
        meta_lock: AbstractAsyncContextManager[Any],
        standalone: bool,
        now: Callable[[], str] = str,
    ) -> None:
        worker, log, domain = resources.worker, resources.log, settings.domain
        name = identity.server_name
        self.registry = Registry(accounts)
        self._subjects = cluster_subjects(options)
        self.account = next((account for account in accounts.values() if account.is_system), None)
        """The system account, which carries the traffic between nodes."""
        self.leaders = LeaderTracker(resources.node_file.node_id)
        self.store = WorkerClient(
            worker,
            account_id_of=resources.numbers.number,
            domain=domain,
            payload_bytes_max=options.max_payload_bytes,
            log=log,
        )
        self.meta = MetaStore(
            self.store, resources.directory, keys=resources.keys, on_change=self._on_assignment_change
        )
        self.meta.can_checkpoint = lambda: self.reconciler.is_idle()

        def send(*message: Any) -> None:
            resources.engine.publish([message])

        self.requester = Requester(self.store, publish=resources.engine.publish)
        self.source_links = SourceLinks(self.store, self.requester, domain=domain)
        self.interest = InterestWatches(self.store)
        self.backups = BackupTransfers(
            self.store,
            publish=send,
            advise=advise,
            interest=self.interest,
            max_payload=options.max_payload_bytes,
            # Plaintext must not be written to the directory of an encrypted store.
            incarnation=self.store.incarnation,
            spool_directory=None if settings.encryption_key else resources.directory,
        )
        self.lifecycle = StreamLifecycle(self.store, domain=domain, source_links=self.source_links, advise=advise)
        self.reconciler = Reconciler(
            self.meta.machine,
            self.registry,
            self.store,
            lifecycle=self.lifecycle,
            leaders=self.leaders,
            on_move_complete=self._on_move_complete,
            on_leadership_change=self._on_leadership_change,
            catch_up=self.catch_up,
            leader_term=self._fetch_leader_term,
            log=log,
        )
        local = Announcement(
            number=worker.peer_id[0],
            life=worker.peer_id[1],
            start=self.store.incarnation,
            name=name or identity.server_id,
            server_id=identity.server_id,
            cluster=cluster,
            domain=domain,
            tags=options.server_tags,
            memory_bytes=resources.memory_bytes,
            file_bytes=resources.file_bytes,
            store_format_max=STORE_FORMAT_MAX,
        )
        self.nodes = Membership(
            worker,
            resources.node_file,
            Roster(local),
            leaders=self.leaders,
            meta=self.meta,
            standalone=standalone,
            broadcast=self._announce,
            expected=expected_nodes,
            log=log,
        )
        self._engine = resources.engine
        self._publish = publish
        self._advise = advise
        context = ClusterContext(
            cluster=cluster, system_account=self.account.name if self.account else "", name_of=self.nodes.name_of
        )
        self._info_builder = info_builder = InfoBuilder(
            self.store,
            self.source_links,
            self.leaders,
            domain=domain,
            name=local.name,
            context=None if standalone else context,
        )
        handlers = RpcHandlers(self.registry, self.store, self.meta, info_builder)
        self.rpc = PeerRpc(
            self.requester,
            handlers,
            leaders=self.leaders,
            meta=self.meta,
            reconciler=self.reconciler,
            system=self.account,
            publish=self.publish,
            online=lambda: [announcement.number for announcement in self.nodes.online_nodes()],
            subjects=self._subjects,
            meta_id=lambda: resources.node_file.meta_id,
        )
        self.assigner = StreamAssigner(
            self.meta,
            self.nodes,
            self.rpc,
            registry=self.registry,
            advise=advise,
            standalone=standalone,
            unique_tag=settings.unique_tag,
            leaders=self.leaders,
        )
        self.nodes.on_elected = self._on_meta_leadership
        self.nodes.on_admitted = self._add_missing_replicas
        self.nodes.on_discovered = self._watch_node
        self.nodes.on_conflict = self.reconciler.suspend
        self._resources = resources
        self._meta_lock = meta_lock
        self._now = now
        self.halt: Callable[[str], None] = log.error
        """Stops the role with a fatal error."""
        self.capacity = Capacity(
            accounts.values(),
            memory_bytes=resources.memory_bytes,
            file_bytes=resources.file_bytes,
            limits=settings.limits,
            standalone=standalone,
        )
        self._stream_handlers = StreamHandlers(
            self.store,
            self.assigner,
            self.rpc,
            info_builder=info_builder,
            capacity=self.capacity,
            backups=self.backups,
            meta_lock=meta_lock,
            options=settings,
        )
        self._consumer_handlers = ConsumerHandlers(
            self.lifecycle, self.store, info_builder=info_builder, capacity=self.capacity, options=settings
        )
        self._cluster_handlers = ClusterHandlers(
            self.reconciler,
            self.meta,
            self.assigner,
            registry=self.registry,
            nodes=self.nodes,
            leaders=self.leaders,
            meta_lock=meta_lock,
            options=settings,
        )
        imports = ImportHandler(self.store, max_payload=options.max_payload_bytes)
        self.dispatcher = ApiDispatcher(
            self._stream_handlers,
            self._consumer_handlers,
            self._cluster_handlers,
            rpc=self.rpc,
            domain=domain,
            rescue=RescueHandler(self.store, self.nodes, advise=advise, log=log),
            imports=imports,
            standalone=standalone,
        )
        self._router = RequestRouter(self.store, self.leaders, self.reconciler, self.nodes)
        self.api = ApiServer(
            self.dispatcher,
            accounts,
            self._router,
            publish=self._respond,
            advise=advise,
            domain=domain,
            server=local.name,
            handoff_subject=self._subjects.handoff,
            log=log,
        )
        self.health = HealthMonitor(
            self.store,
            self.registry,
            reconciler=self.reconciler,
            nodes=self.nodes,
            info_builder=info_builder,
            advise=advise,
            directory=resources.directory,
            log=log,
        )
        self.system = SystemEndpoints(
            resources.engine,
            accounts,
            self.store,
            node_info=jsz.NodeInfo(
                server_id=identity.server_id,
                leader=local.name,
                settings=settings,
                store_dir=resources.directory,
                memory_bytes=resources.memory_bytes,
                file_bytes=resources.file_bytes,
            ),
            info_builder=info_builder,
            leaders=self.leaders,
            nodes=lambda: self.meta.machine.nodes,
            info=server_info(options, identity),
            health=self.health,
            reporter=GroupReporter(self.store, self.meta.machine, self.nodes, self.leaders, self.health),
            maintenance=Maintenance(self.meta.machine, self.nodes, self.leaders, self.reconciler, self.rpc),
        )
        self.events = NotificationHandler(self.registry, self.lifecycle, self.source_links, advise=advise, log=log)
        self.apply_settings(settings)

    def apply_settings(self, settings: JetStreamOptions) -> None:
        """Apply the reloadable settings."""
        self._stream_handlers.options = self._consumer_handlers.options = self._cluster_handlers.options = settings
        self.capacity.limits = settings.limits
        memory_bytes = settings.max_memory_bytes if settings.max_memory_bytes >= 0 else self._resources.memory_bytes
        file_bytes = settings.max_file_bytes if settings.max_file_bytes >= 0 else self._resources.file_bytes
        self.capacity.memory_bytes, self.capacity.file_bytes = memory_bytes, file_bytes
        self.nodes.roster.local = replace(self.nodes.roster.local, memory_bytes=memory_bytes, file_bytes=file_bytes)
        self.system.apply_settings(settings, memory_bytes=memory_bytes, file_bytes=file_bytes)
        self._resources.worker.set_limits(None, memory_bytes=memory_bytes, file_bytes=file_bytes)

    def subscribe_to_peers(self) -> None:
        """Subscribe to Raft traffic, announcements, RPCs and handoff notices."""
        if self.account is not None:
            system = self.account.number
            self.store.subscribe(
                [
                    (system, self._subjects.raft(self.leaders.local_id), "", PACKET),
                    (system, HELLO, "", ANNOUNCEMENT_TAG),
                    (system, self._subjects.rpc, "", RPC_TAG),
                    (system, self._subjects.handoff, "", REQUEST_TAG),
                ]
            )

    def _watch_node(self, node_id: int) -> None:
        """Detect a peer's failure early: interest in its Raft subject disappears when its process exits or its route
        closes.
        """
        if self.account is not None:
            self.interest.watch(
                self.account.number,
                self._subjects.raft(node_id),
                lambda interested: self.nodes.announce() if interested else self.nodes.mark_offline(node_id),
            )

    async def transfer_all_leadership(self, *, timeout_s: float) -> None:
        """Transfer leadership of every replicated group that this node leads, if another node is online."""
        led_groups = [
            assignment.group for assignment in self.meta.machine.by_group.values() if len(assignment.hosts) > 1
        ]
        led_groups = [group for group in (*led_groups, META) if self.leaders.is_leader(group)]
        if len(self.nodes.online_nodes()) == 1:
            return
        for group in led_groups:
            self.reconciler.transfer_leadership(group, 0)
        await self.reconciler.wait_transferred(led_groups, timeout_s=timeout_s)

    def publish(self, account: int, subject: bytes, body: bytes) -> None:
        """Publish a message without a reply subject."""
        self._publish(account, subject, b"", body)

    def _respond(self, account: int, subject: bytes, headers: bytes, body: bytes) -> None:
        self._engine.publish([(account, subject, b"", len(headers), headers + body)])

    def _announce(self, announcement: bytes) -> None:
        if self.account is not None:
            self.publish(self.account.number, HELLO.encode(), announcement)

    # `WorkerListener` implementation.

    def on_meta_entry(self, index: int, entry: dict[str, Any]) -> AssignmentChange | None:
        """Apply a committed meta entry."""
        change = self.meta.apply(index, entry)
        self._check_format()
        return change

    def on_meta_snapshot(self, index: int, state: str) -> None:
        """Install a snapshot of the meta state."""
        self.meta.install_snapshot(index, state)
        self._check_format()

    def _check_format(self) -> None:
        if problem := self.meta.format_problem():
            self.halt(f"Can't run JetStream: {problem}")

    def on_role_change(self, group: int, role: str, leader: int, term: int) -> None:
        """Record a group's new leader and this node's role in it."""
        self.leaders.update(group, leader, term=term)
        if group == META:
            self.nodes.on_meta_role_change(role)
        else:
            self.reconciler.on_role_change(group, role)

    def on_membership_change(self, group: int, change_index: int) -> None:
        """Report a completed membership change to the reconciler."""
        if group != META:
            self.reconciler.on_membership_change(group, change_index)

    def on_incident(self, group: int, incident: Incident) -> None:
        """React to a replica incident, or report it to the operator."""
        match incident.what:
            case "checkpoint_wanted":
                self.meta.checkpoint()
            case "diverged":
                self.nodes.has_diverged = True
            case "unknown_format":
                self.halt(
                    f"JetStream entry {incident.index} of group {group} has an unknown format version; upgrade this node"
                )
            case _:
                self.health.report(group, incident)

    def on_notification(self, group: int, notification: Mapping[str, Any]) -> None:
        """Handle a stream notification. Every replica emits the same ones, so only the leader acts."""
        if self.leaders.is_leader(group):
            self.events.handle(group, notification)

    def _on_assignment_change(self, change: AssignmentChange) -> None:
        self.registry.apply(change)
        self.reconciler.on_assignment_change(change)
        self.nodes.announce_first_stream()

    async def _on_leadership_change(
        self, account: Account, stream: Stream, consumers: Collection[Consumer], is_leader: bool
    ) -> None:
        """Publish `LEADER_ELECTED` on gaining leadership, or `QUORUM_LOST` on losing it with too few peers online."""
        online, peers = {announcement.number for announcement in self.nodes.online_nodes()}, stream.assignment.peers
        if not is_leader and 2 * sum(peer in online for peer in peers) > len(peers):
            return
        for consumer in (None, *consumers):
            cluster = (await self._info_builder.cluster_info(stream, consumer)).get("cluster", {})
            if "replicas" in cluster and is_leader == ("leader" in cluster):
                name = consumer.name if consumer else ""
                self._advise(account.number, leader_changed(account.name, stream.name, cluster, consumer=name))

    async def _add_missing_replicas(self) -> None:
        if self.assigner.lacks_replicas():
            async with self._meta_lock:
                await self.assigner.add_missing_replicas(now=self._now())

    async def _on_meta_leadership(self) -> None:
        """Finish the previous meta leader's work and announce the election."""
        await self.assigner.abort_stale_restores(self.store.incarnation)
        for node_id in list(self.meta.machine.removed):
            async with self._meta_lock:
                await self.assigner.evacuate(node_id, removed=True, now=self._now())
        if self._info_builder.context is not None and self.account is not None:
            view = await self.store.raft_status(META)
            cluster = build_meta_info(self._info_builder.context, view, nodes=self.meta.machine.nodes)
            if "leader" in cluster:
                self._advise(self.account.number, domain_leader_elected(cluster))

    async def catch_up(self) -> None:
        """Wait until all previously committed meta entries are applied. Raise ApiError if there is no meta leader."""
        await self.rpc.commit({"nothing": {}})
        self._router.caught_up.set()

    async def _fetch_leader_term(self, group: int) -> int:
        term: int = (await self.rpc.call_leader(group, {"term": {}}))["term"]
        return term

    async def _on_move_complete(self, assignment: StreamAssignment) -> None:
        params: Mapping[str, Any] = {
            "account": assignment.account,
            "name": assignment.config["name"],
            "order": assignment.order,
        }
        await self.rpc.commit({"settled": params})
