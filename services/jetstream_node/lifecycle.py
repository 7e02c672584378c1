"""Startup, reload and shutdown of one JetStream node, independent of its process and its router."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec
import trio

from natsfleet.jetstream_node.api.maintenance import ANY_FOLLOWER, Maintenance
from natsfleet.jetstream_node.api.meta_leader.duties import MetaLeaderTasks
from natsfleet.jetstream_node.cluster.conversion import Conversion
from natsfleet.jetstream_node.cluster.meta_group import MetaGroupListener
from natsfleet.jetstream_node.meta.announcement import decode_announcement
from natsfleet.jetstream_node.meta.entries import Barrier, DeleteStream
from natsfleet.jetstream_node.replicas.consumer_recorder import ConsumerRecorder
from natsfleet.jetstream_node.replicas.notifications import NotificationHandler
from natsfleet.jetstream_node.rpc.coordinator import RpcCoordinator
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.default_limit import FreeSpaceWatch
from natsfleet.jetstream_node.storage.upkeep import UPKEEP_INTERVAL_S, FileUpkeep
from natsfleet.jetstream_node.streams.accounts import limit_node_storage
from natsfleet.jetstream_node.transport.tags import (
    ANNOUNCEMENT_TAG,
    BACKUP_TAG,
    RESPONSE_TAG,
    RPC_TAG,
    USAGE_TAG,
)
from natsfleet.jetstream_node.wiring import Api, Core
from natsfleet.jetstream_node.worker_events import WorkerEvents
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import (
    PACKET,
    REJECTED_TAG,
    REQUEST_TAG,
    SOLE_REQUEST_TAG,
    Subscription,
)
from natsfleet.shared.engine.operations import (
    META,
    BatchLimits,
    EndSyncIntervals,
    IsClockChecked,
    SetBatchLimits,
    SetCatchUpLimit,
    SetGuarantees,
    SetMemoryLimits,
)
from natsfleet.shared.process.control import ControlChannel, Failed
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.telemetry.release import STORE_FORMAT_MAX, STORE_FORMAT_MIN
from natsfleet.shared.wire.internal_subjects import HELLO

TRANSFER_TIMEOUT_S: Final = 2.0
"""Time allowed for leadership transfers on shutdown."""
DRAIN_TIMEOUT_S: Final = 0.2
"""Time allowed after those transfers for in-flight requests to finish."""
FLUSH_TIMEOUT_S: Final = 0.5
"""Time allowed for each step of a shutdown that waits for the routers or the meta leader."""
CLOCK_CHECK_TIMEOUT_S: Final = 3.0
CLOCK_POLL_S: Final = 0.02
CONVERSION_POLL_S: Final = 0.02
ORPHANS_POLL_S: Final = 30.0
REMOVAL_TIMEOUT_S: Final = 10.0
"""Time that startup waits for the streams that are not this node's to be removed or quarantined."""


class RoleExit:
    """Cancels the role's tasks, which run inside `scope`."""

    def __init__(self, scope: trio.CancelScope, channel: ControlChannel | None, log: Logger) -> None:
        self._scope = scope
        self._channel = channel
        self._log = log
        self.code = 0
        """The process exit code."""

    def restart(self) -> None:
        """Exit so that the supervisor starts the role again."""
        self.code = os.EX_TEMPFAIL
        self._scope.cancel()

    def halt(self, text: str) -> None:
        """Exit with a fatal error that a restart would not fix."""
        if self._channel is not None:
            self._channel.send(Failed(text=text))
        else:
            self._log.fatal(text)
        self.code = 1
        self._scope.cancel()


class JetStreamNode:
    """Runs the replication and API layers. `expected_nodes` returns the minimum cluster size."""

    def __init__(self, core: Core, api: Api, role_exit: RoleExit, *, expected_nodes: Callable[[], int]) -> None:
        self._core = core
        self._api = api
        self._role_exit = role_exit
        self._expected_nodes = expected_nodes
        self._opening: Counter[str] = Counter()
        self._coordinator = RpcCoordinator(core.rpc, core.nodes, core.info_builder, core.publisher.advise)
        self._leader_tasks = MetaLeaderTasks(
            api.assigner,
            api.mover,
            api.purger,
            core.meta.machine,
            core.store,
            core.publisher,
            core.info_builder.context,
        )
        resources = core.resources
        self._recorder = ConsumerRecorder(
            core.lifecycle,
            core.registry,
            core.meta.machine,
            core.leaders,
            core.rpc.commit,
            resources.log,
            max_payload=lambda: core.settings.max_payload,
        )
        self._conversion = Conversion(core.meta, core.nodes, core.leaders, resources.log)
        self._upkeep = FileUpkeep(resources.directory, resources.node_file, core.meta, core.rotation, resources.log)
        self._handlers = {
            REQUEST_TAG: api.server.on_message,
            SOLE_REQUEST_TAG: api.server.on_message,
            REJECTED_TAG: api.server.on_rejected,
            RESPONSE_TAG: core.requester.on_message,
            BACKUP_TAG: api.backups.on_message,
            ANNOUNCEMENT_TAG: self._on_announcement,
            RPC_TAG: core.rpc_server.on_message,
            USAGE_TAG: core.usage.on_message,
        }

    def load(self) -> None:
        """Load the meta checkpoint. Raise OSError, ValueError or CorruptFileError if it is unusable."""
        resources, file = self._core.resources, self._core.resources.node_file
        has_peers = not self._core.settings.standalone and not file.is_alone
        self._apply_limits()
        # A node that lost its WAL discards its checkpoint and recovers the meta state from peers.
        discard = has_peers and not resources.worker.has_meta_group
        self._core.meta.load(
            discard=discard, has_peers=has_peers, is_required=file.is_complete, warn=resources.log.error
        )
        self._conversion.note_format()
        self._upkeep.check()

    async def start(self, nursery: trio.Nursery) -> None:
        """Start the node's tasks and begin to form or join the meta group."""
        core = self._core
        events = WorkerEvents(
            core.meta,
            core.meta_group,
            core.leaders,
            core.reconciler,
            core.transfers,
            core.incidents,
            core.rotation,
            self._role_exit.halt,
            on_nodes_changed=core.reads.revoke_all,
            start_soon=nursery.start_soon,
        )
        notifications = NotificationHandler(
            core.registry,
            core.lifecycle,
            core.source_links,
            core.leaders,
            nursery,
            core.resources.log,
            count_harm=core.surveyor.count_notification,
            lock_consumer=self._api.server.lock_consumer,
        )
        await nursery.start(core.transfers.run, self._api.server.wait_answered)
        nursery.start_soon(core.store.run, events.on_meta_entry, events.handle, notifications.handle, name="streams")
        for part in (self._api.server, core.source_links, self._api.backups, core.swaps, core.rpc_server):
            await nursery.start(part.run)
        if (system := core.publisher.system) is not None:
            subjects = core.publisher.subjects
            core.store.subscribe(
                [
                    Subscription(system, subjects.raft(core.leaders.local_id), PACKET),
                    Subscription(system, HELLO, ANNOUNCEMENT_TAG),
                    Subscription(system, subjects.rpc, RPC_TAG),
                    Subscription(system, subjects.usage, USAGE_TAG),
                ]
            )
        if not core.settings.standalone:
            nursery.start_soon(core.usage.run, name="usage")
            nursery.start_soon(self._recorder.run, name="consumer records")
            nursery.start_soon(
                self._leader_tasks.keep_reconciling, core.nodes, core.leaders, core.resources.log, name="placement"
            )
        listener = MetaGroupListener(
            expected_nodes=self._expected_nodes,
            on_elected=self._leader_tasks.take_over,
            on_admitted=self._leader_tasks.reconcile_placement,
            on_conflict=self._on_conflict,
            restart=self._role_exit.restart,
        )
        nursery.start_soon(core.meta_group.run, listener, core.settings.standalone, name="nodes")
        nursery.start_soon(self._api.purger.run, name="purges")
        nursery.start_soon(self._sweep_orphans, name="orphans")
        nursery.start_soon(core.incidents.run, name="health")
        nursery.start_soon(core.surveyor.run, name="survey")
        nursery.start_soon(self._keep_files, name="files")

    async def _sweep_orphans(self) -> None:
        core = self._core
        while not core.meta.machine.orphans:
            await wait_for_tick(ORPHANS_POLL_S)
        # Lazy import: most nodes never have an orphan.
        from natsfleet.jetstream_node.sourcing.orphan_sweeper import OrphanSweeper

        sweeper = OrphanSweeper(
            core.meta, core.registry, core.leaders, core.requester, domain=core.settings.domain, log=core.resources.log
        )
        await sweeper.run()

    def _raise_file_limit(self, default_bytes: int) -> None:
        if default_bytes > self._core.settings.default_file_bytes:
            self._core.settings.default_file_bytes = default_bytes
            self._apply_limits()

    async def _keep_files(self) -> None:
        resources = self._core.resources
        free_space = FreeSpaceWatch(resources.directory, self._raise_file_limit)
        while True:
            await wait_for_tick(UPKEEP_INTERVAL_S)
            self._upkeep.tick(trio.current_time())
            if resources.started_on_full_disk:
                await free_space.check()

    async def catch_up(self) -> None:
        """Wait for a meta leader, apply all entries that it has committed, and convert a store of an earlier format."""
        while True:
            with suppress(ApiError):
                await self._coordinator.catch_up()
                await self._convert_store()
                break
        self._api.router.on_caught_up()
        if self._core.settings.standalone:
            await self._delete_memory_streams()
        else:
            await self._wait_clock_checked()

    async def _convert_store(self) -> None:
        """Raise ApiError if the meta group loses its leader."""
        conversion, started_at = self._conversion, trio.current_time()
        conversion.note_format()
        while not self._core.settings.standalone and conversion.must_wait(waited_s=trio.current_time() - started_at):
            await trio.sleep(CONVERSION_POLL_S)
        if conversion.needs_entry:
            await self._core.rpc.commit(Barrier(store_format=STORE_FORMAT_MIN))
        conversion.finish()

    async def _wait_clock_checked(self) -> None:
        """Let the peers correct a wrong clock before it stamps or ages any message."""
        core = self._core
        with trio.move_on_after(CLOCK_CHECK_TIMEOUT_S):
            while True:
                peers = set(core.meta.machine.nodes) - {core.leaders.local_id}
                if await core.store.operate(IsClockChecked(len(peers))):
                    return
                await trio.sleep(CLOCK_POLL_S)

    async def _delete_memory_streams(self) -> None:
        """Delete memory streams, which do not survive a restart of a standalone node."""
        for assignment in list(self._core.meta.machine.assignments.values()):
            if assignment.config.storage == "memory":
                await self._core.meta.commit(DeleteStream(assignment.account, assignment.config.name))

    async def open_streams(self, nursery: trio.Nursery) -> None:
        """Start the reconciler after `catch_up`, and wait for the streams that only this node hosts."""
        core = self._core
        groups, file = core.resources.worker.groups, core.resources.node_file
        await nursery.start(core.reconciler.run, self._coordinator, groups, file.is_unverified)
        if core.settings.standalone or file.is_alone or file.is_unverified:
            # A new stream may get the number of one that the meta group has forgotten.
            with trio.move_on_after(REMOVAL_TIMEOUT_S):
                await core.reconciler.wait_removed(groups)
                if file.is_unverified:
                    file.is_unverified = False
                    try:
                        file.save(file.vote)
                    except OSError as error:
                        core.resources.log.warn(f"JetStream will verify its streams again at the next start: {error}")
        await core.reconciler.wait_unreplicated_streams(self._opening)
        self._log_store()
        self._check_format(nursery)

    def list_opening_accounts(self) -> tuple[str, ...]:
        """Return the accounts whose streams `open_streams` waits for. There are none before it knows them."""
        return tuple(+self._opening)

    def _log_store(self) -> None:
        resources, machine = self._core.resources, self._core.meta.machine
        stored = f"stored format {machine.store_format}" if machine.has_held_streams else "no streams yet"
        encryption = "encrypted" if resources.keys.for_engine() else "not encrypted"
        resources.log.info(f"JetStream store: {resources.directory} ({stored}, {encryption})")

    def _check_format(self, nursery: trio.Nursery) -> None:
        core, machine = self._core, self._core.meta.machine
        if not machine.has_held_streams:
            # The first stream chooses the format. Each one that it can choose has authenticated files.
            core.rotation.on_format(STORE_FORMAT_MIN)
            return
        if machine.store_format >= STORE_FORMAT_MAX:
            return
        maintenance = Maintenance(
            machine, core.nodes, core.leaders, core.reconciler, core.transfers, core.rpc, self._api.remover
        )
        if core.settings.auto_finalize:
            core.resources.log.info(f"JetStream will use stored format {STORE_FORMAT_MAX} once all nodes can read it")
            nursery.start_soon(maintenance.finalize_when_possible)
        elif core.settings.is_enrolled_site:
            from natsfleet.jetstream_node.site_upgrade import finalize_once_confirmed  # Lazy import: only for a site.

            core.resources.log.info(f"JetStream will use stored format {STORE_FORMAT_MAX} once it works with its hub")
            nursery.start_soon(finalize_once_confirmed, maintenance, core.registry, core.store)
        else:
            core.resources.log.warn(
                f"JetStream uses stored format {machine.store_format}, which allows a rollback but lacks newer features "
                "and fixes; finalize with `natsfleet admin finalize` or `fleet { auto_finalize: true }`"
            )

    def on_message(self, event: Delivery) -> None:
        """Dispatch a delivery by its subscription tag."""
        self._handlers[event.tag](event)

    def _on_announcement(self, event: Delivery) -> None:
        if (announcement := decode_announcement(event.payload)) is None:
            return
        if refusal := self._conversion.find_refusal(announcement):
            self._role_exit.halt(f"Can't start JetStream: {refusal}")
            return
        self._core.nodes.on_announcement(announcement)
        self._core.claims.review()

    def after_events(self, *, dropped: int) -> None:
        """Finish a batch of engine events. The engine has `dropped` so many because the control plane fell behind."""
        self._api.server.after_events()
        self._api.server.overload.on_dropped(dropped)

    def reload(self, options: JetStreamOptions) -> None:
        """Apply reloaded options, and open the streams of accounts that the reload has added."""
        self._core.settings.options = options
        self._core.reads.revoke_all()
        self._apply_limits()
        self._core.registry.add_missing(self._core.meta.machine.assignments.values())
        self._core.reconciler.retry_all()

    def _apply_limits(self) -> None:
        core = self._core
        memory_bytes, file_bytes = core.settings.memory_bytes, core.settings.file_bytes
        core.nodes.update_local(memory_bytes=memory_bytes, file_bytes=file_bytes)
        core.nodes.update_local(max_ha_assets=core.settings.options.limits.max_ha_assets)
        core.store.operate_nowait(limit_node_storage(core.settings))
        budget, is_configured = core.resources.memory_budget, core.settings.options.max_memory_bytes >= 0
        streams_bytes = None if is_configured else budget.streams
        core.store.operate_nowait(SetMemoryLimits(streams_bytes, budget.cache, budget.uncommitted, budget.indexes))
        batch_limits = core.settings.options.limits.batch
        core.store.operate_nowait(SetBatchLimits(msgspec.convert(batch_limits, BatchLimits, from_attributes=True)))
        core.store.operate_nowait(SetCatchUpLimit(core.settings.options.max_catchup_bytes))
        core.store.operate_nowait(SetGuarantees(core.settings.allows_sync_intervals, core.settings.reads_locally))

    async def transfer_leadership(self) -> None:
        """Transfer leadership of every replicated group that this node leads, if another node is online."""
        core = self._core
        if len(core.nodes.online_nodes()) == 1:
            return
        core.nodes.update_local(is_stopping=True)
        core.nodes.broadcast()
        await core.reconciler.stop_follower_reads()
        replicated = [group for group, assignment in core.meta.machine.by_group.items() if len(assignment.hosts) > 1]
        led_groups = list(filter(core.leaders.is_leader, (*replicated, META)))
        for group in led_groups:
            core.transfers.start(group, ANY_FOLLOWER)
        await core.reconciler.wait_transferred(led_groups, timeout_s=TRANSFER_TIMEOUT_S)
        await core.claims.wait_forwarded()
        await core.reconciler.wait_reads_answered()

    async def shut_down(self) -> None:
        """Hand off leadership and requests, inform the peers and checkpoint the meta state."""
        # This comes first, because the supervisor kills a role that takes too long for the rest.
        self._core.store.operate_nowait(EndSyncIntervals())
        await self.transfer_leadership()
        await self._leave()
        await self._api.server.wait_idle(timeout_s=DRAIN_TIMEOUT_S)
        with trio.move_on_after(FLUSH_TIMEOUT_S):
            await self._recorder.record_changes()
        self._upkeep.check()
        self._core.meta.checkpoint()

    async def _leave(self) -> None:
        """Have the routers send nothing more, and wait for what is on its way. A stopped worker would answer none of it."""
        core = self._core
        # The node that gets a request in this one's place must already know why.
        core.nodes.update_local(is_leaving=True)
        if not core.settings.standalone:
            core.nodes.broadcast()
        with trio.move_on_after(FLUSH_TIMEOUT_S):
            await self._flush_routers()
        with trio.move_on_after(FLUSH_TIMEOUT_S):
            await core.reconciler.withdraw_interest()
        with trio.move_on_after(FLUSH_TIMEOUT_S):
            await core.claims.suspend_all()
            await self._flush_routers()
            while core.resources.engine.pending_events():  # a confirmation overtakes the requests in the engine's queue
                await trio.lowlevel.checkpoint()

    async def _flush_routers(self) -> None:
        """Wait until the router has processed this role's output, and so have the other nodes if they follow claims."""
        core = self._core
        if core.claims.is_enabled:
            await core.claims.flush_output(META)
        else:
            await core.interest.flush(next(iter(core.registry.accounts)))

    def _on_conflict(self, is_suspended: bool) -> None:
        self._core.reads.revoke_all()
        self._core.claims.review()
        self._core.reconciler.suspend(is_suspended)
