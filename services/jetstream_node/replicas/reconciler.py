"""Reconciles this node's replicas with the assignments in the meta state. Each stream progresses independently."""

from __future__ import annotations

import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol, assert_never

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker, epoch
from natsfleet.jetstream_node.meta.signals import GroupSignals
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine, StreamAssignment
from natsfleet.jetstream_node.replicas.claims import Claims
from natsfleet.jetstream_node.replicas.direct_gets import DirectGetSubscriptions
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.replicas.steps import ReplicaState, Step, next_step
from natsfleet.jetstream_node.replicas.stream_subjects import StreamSubjects
from natsfleet.jetstream_node.replicas.swaps import Swaps
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Registry, Stream
from natsfleet.jetstream_node.streams.staging import encode_engine_config, is_engine_config
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.engine.operations import (
    Assign,
    ForgetStream,
    GroupStatus,
    LastMessageTime,
    Quarantine,
    RemoveStream,
)
from natsfleet.shared.engine.stream_events import RoleName
from natsfleet.shared.process.batches import BATCH_SIZE, for_each_batch
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import rfc3339

RETRY_S: Final = 0.25
"""Delay before retrying a step that failed because of a leader change."""
REOPEN_S: Final = 5.0
"""Delay before reopening a stream that failed for lack of disk space or file descriptors."""
FIRST_TERM: Final = 1


class Coordinator(Protocol):
    """The parts of reconciliation that involve other nodes. Methods raise ApiError if no leader responds."""

    async def catch_up(self) -> None:
        """Wait until all previously committed meta entries are applied."""

    async def leader_term(self, group: int) -> int:
        """Fetch the Raft term of a group's leader."""

    async def on_move_complete(self, assignment: StreamAssignment) -> None:
        """Record a finished move in the meta state."""

    async def on_leadership_change(
        self, account: Account, stream: Stream, consumers: Collection[Consumer], is_leader: bool
    ) -> None:
        """Report that this node has started or stopped leading a replicated stream."""


class Reconciler:
    """Runs `next_step` for each stream until its replica matches the assignment."""

    def __init__(
        self,
        machine: MetaStateMachine,
        registry: Registry,
        store: WorkerClient,
        *,
        lifecycle: StreamLifecycle,
        leaders: LeaderTracker,
        claims: Claims,
        swaps: Swaps,
        log: Logger,
        domain: str = "",
        is_in_other_cluster: Callable[[int], bool] = lambda node_id: False,
    ) -> None:
        self._machine = machine
        self._registry = registry
        self._store = store
        self._lifecycle = lifecycle
        self._leaders = leaders
        self._claims = claims
        self._swaps = swaps
        self._log = log
        self._direct_gets = DirectGetSubscriptions(
            store, registry, domain=domain, is_in_other_cluster=is_in_other_cluster, log=log
        )
        self._stream_subjects = StreamSubjects(store, registry)
        self._is_stopping = False
        self._is_suspended = False
        self._yielded: frozenset[int] = frozenset()
        self._replicas: defaultdict[int, ReplicaState] = defaultdict(ReplicaState)
        self._reconciling: set[int] = set()
        self._queued: OrderedDict[int, None] = OrderedDict()
        """The groups that a later turn of the event loop schedules, because too many were due at once."""
        self._unverified: set[int] = set()
        self._signals = GroupSignals()
        self._nursery: trio.Nursery | None = None

    async def run(
        self,
        coordinator: Coordinator,
        on_disk: Collection[int] = (),
        is_unverified: bool = False,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Reconcile the current assignments, then follow changes until cancelled.

        `on_disk` are the groups found at startup. Those that were deleted or moved away are removed; those that the
        meta group has no record of are quarantined. So are the others if `is_unverified`: the node had lost its
        identity, and cannot tell that this meta group's entries are about them.
        """
        self._coordinator = coordinator
        for group in on_disk:
            assignment = self._machine.by_group.get(group)
            if assignment is None or self._leaders.local_id not in assignment.hosts:
                self._replicas[group].on_disk = True
                if is_unverified:
                    self._unverified.add(group)
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._schedule_all([*(each.group for each in self._list_by_account_size()), *self._replicas])
            task_status.started()
            await trio.sleep_forever()

    def _list_by_account_size(self) -> list[StreamAssignment]:
        """Return the assignments, starting with the accounts that have the fewest."""
        assignments = self._machine.by_group.values()
        counts = Counter(assignment.account for assignment in assignments)
        return sorted(assignments, key=lambda assignment: (counts[assignment.account], assignment.account))

    def on_assignment_change(self, change: AssignmentChange) -> None:
        """Reconcile a stream that was created, updated or deleted."""
        assignment = change.after or change.before
        if assignment is None:
            return
        if change.is_creation:
            replica = self._replicas[assignment.group]
            replica.version = assignment.version
            replica.is_new = self.is_running and not (replica.on_disk or assignment.restorer)
        if change.before is not None and self._leaders.local_id in change.before.hosts:
            self._replicas[assignment.group].on_disk = True
            if assignment.hosts != change.before.hosts:
                self._store.operate_nowait(Assign(assignment.group, assignment.hosts))
        self._direct_gets.recheck_mirrors(assignment)
        self._claims.update(assignment.group)
        if change.after is None and len(assignment.hosts) > 1:
            self._claims.on_deleted(assignment.group)
        self._schedule(assignment.group)
        self._signals.notify(assignment.group)

    def on_role_change(self, group: int, role: RoleName) -> None:
        """Record this node's new Raft role in a stream's group."""
        replica = self._replicas[group]
        replica.is_leader = role == "leader"
        if replica.is_leader:
            replica.requested_move = 0  # the previous leader may not have finished the move
        else:
            replica.lost_leadership = True  # leadership may return before the next step runs
        self._schedule(group)

    def on_readable_change(self, group: int, is_readable: bool) -> None:
        """Record whether the local replica is fit to answer direct gets."""
        self._replicas[group].is_readable = is_readable
        self._schedule(group)

    async def stop_follower_reads(self) -> None:
        """Leave direct gets to the other replicas, because this node is about to stop."""

        def update(groups: Sequence[int]) -> None:
            for group in groups:
                if (replica := self._replicas.get(group)) is not None:
                    self._update_direct_gets(group, replica)

        self._is_stopping = True
        await for_each_batch(list(self._replicas), update)

    async def withdraw_interest(self) -> None:
        """Let new messages for the streams that only this node hosts get "no responders", because it is about to stop."""
        for group, assignment in list(self._machine.by_group.items()):
            if assignment.hosts == (self._leaders.local_id,):
                self._direct_gets.drain(group)
                await self._lifecycle.withdraw_interest(group)

    async def wait_reads_answered(self) -> None:
        """Wait for the direct gets that were on their way to this node at `stop_follower_reads`."""
        await self._direct_gets.wait_retired()

    def yield_groups(self, groups: frozenset[int]) -> None:
        """Leave the direct gets of exactly these groups to other nodes, without the worker's help."""
        changed, self._yielded = groups ^ self._yielded, groups
        for group in changed & self._replicas.keys():
            self._update_direct_gets(group, self._replicas[group])

    def on_membership_change(self, group: int, change_index: int) -> None:
        """Record that a group led by this node has completed a membership change."""
        self._replicas[group].completed_move = change_index
        self._schedule(group)

    def retry_all(self) -> None:
        """Retry streams that failed to open, since their account may exist now, and follow enabled accounts."""
        for replica in self._replicas.values():
            replica.open_error = ""
        self._schedule_all(self._replicas)

    def suspend(self, is_suspended: bool) -> None:
        """Suspend or resume serving all streams."""
        self._is_suspended = is_suspended
        self._schedule_all(self._replicas)

    async def wait_transferred(self, groups: Collection[int], *, timeout_s: float) -> None:
        """Wait until this node no longer leads these groups and has reconciled them."""
        with trio.move_on_after(timeout_s):
            for group in groups:
                await self._leaders.wait_stepped_down(group, timeout_s=timeout_s)
                # The meta state is checkpointed only while the reconciler is idle.
                await self.wait_reconciled(group, timeout_s=timeout_s)

    def is_idle(self) -> bool:
        """Return whether no stream is being reconciled."""
        return not self._reconciling and not self._queued

    @property
    def is_running(self) -> bool:
        """Whether this node has caught up with the meta group since its start."""
        return self._nursery is not None

    def is_unopened(self, group: int) -> bool:
        """Return whether a replica waits for its turn to be opened, or has failed to open."""
        return self.is_running and not (group in self._replicas and self._replicas[group].is_open)

    def unavailable_reason(self, assignment: StreamAssignment) -> str:
        """Return why a stream is not open, or is led but not served here. Return an empty string if it is healthy."""
        replica = self._replicas.get(assignment.group) or ReplicaState()
        if not replica.is_open:
            return f"it cannot be opened: {replica.open_error}" if replica.open_error else "it is not open yet"
        should_serve = replica.is_leader and not assignment.restorer and not self._is_disabled(assignment.group)
        return "it is not served yet" if should_serve and not replica.is_serving else ""

    async def wait_unreplicated_streams(self, opening: Counter[str]) -> None:
        """Wait until each stream hosted only on this node is serving or has failed to open.

        `opening` counts those that remain, by account.
        """
        local = (self._leaders.local_id,)
        awaited = [each for each in self._list_by_account_size() if each.hosts == local and not each.restorer]
        opening.update(assignment.account for assignment in awaited)

        async def wait_for_account(assignments: Iterable[StreamAssignment]) -> None:
            for assignment in assignments:
                with suppress(ApiError):
                    await self.wait_serving(assignment.group, timeout_s=math.inf)
                opening[assignment.account] -= 1

        async with trio.open_nursery() as nursery:
            for _, assignments in groupby(awaited, key=attrgetter("account")):
                nursery.start_soon(wait_for_account, list(assignments))

    async def wait_reconciled(self, group: int, *, timeout_s: float) -> None:
        """Wait until a stream has no pending steps."""
        await self._signals.wait_for(
            group, lambda: group not in self._reconciling and group not in self._queued, timeout_s=timeout_s
        )

    async def wait_removed(self, groups: Collection[int]) -> None:
        """Wait until those of `groups` that are not assigned to this node have been removed or quarantined."""
        for group in groups:
            assignment = self._machine.by_group.get(group)
            if assignment is None or self._leaders.local_id not in assignment.hosts:
                await self.wait_reconciled(group, timeout_s=math.inf)

    def is_serving(self, assignment: StreamAssignment) -> bool:
        """Return whether `wait_serving` would return at once."""
        replica = self._replicas.get(assignment.group)
        return (
            replica is not None
            and replica.is_serving
            and replica.version >= assignment.version
            and not replica.open_error
        )

    async def wait_serving(self, group: int, *, timeout_s: float) -> None:
        """Wait until this node serves the stream with its current configuration.

        Raise ApiError on failure or timeout, or if the stream leaves this node.
        """
        assignment = self._machine.by_group.get(group)
        if assignment is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        if self.is_serving(assignment):
            return
        replica = self._replicas[group]

        def is_serving() -> bool:
            return replica.is_serving and replica.version >= assignment.version

        def is_done() -> bool:
            is_withheld = replica.is_open and self._is_disabled(group)
            current = self._machine.by_group.get(group)
            is_gone = current is None or self._leaders.local_id not in current.hosts
            return is_serving() or is_withheld or bool(replica.open_error) or is_gone

        await self._signals.wait_for(group, is_done, timeout_s=timeout_s)
        if replica.open_error:
            raise ApiError(ErrorCode.STREAM_CREATE_FAILED, replica.open_error)
        if not is_serving():
            raise ApiError(ErrorCode.UNAVAILABLE)

    def _next_step(self, group: int, replica: ReplicaState) -> Step | None:
        return next_step(
            self._machine.by_group.get(group),
            replica,
            local_id=self._leaders.local_id,
            removed=self._machine.removed,
            is_suspended=self._is_suspended,
            is_disabled=self._is_disabled(group),
        )

    def _is_disabled(self, group: int) -> bool:
        """Return whether the stream's account has JetStream disabled."""
        registered = self._registry.by_group.get(group)
        return registered is not None and registered[0].limits is None

    def _update_direct_gets(self, group: int, replica: ReplicaState) -> None:
        assignment = self._machine.by_group.get(group)
        is_hosted = assignment is not None and self._leaders.local_id in assignment.hosts and not assignment.restorer
        is_fit = replica.is_serving or (replica.is_readable and not self._is_stopping)
        if (
            self._nursery is None
            or assignment is None
            or group in self._yielded
            or self._is_suspended
            or self._is_disabled(group)
        ):
            self._direct_gets.withdraw(group)
            return
        is_leaving = self._claims.is_enabled and self._leaders.local_id not in assignment.peers
        if is_hosted and is_fit:
            self._direct_gets.offer(group, self._nursery, is_leader=replica.is_serving, is_leaving=is_leaving)
        else:
            self._direct_gets.retire(group, self._nursery, is_leaving=is_leaving)

    def _schedule_all(self, groups: Iterable[int]) -> None:
        """Schedule a batch of the groups now, and the others in later turns. Before `run` there is nothing to do."""
        if self._nursery is None:
            return
        has_task = bool(self._queued)
        self._queued.update(dict.fromkeys(groups))
        if not has_task:
            self._schedule_batch()
            self._nursery.start_soon(self._schedule_queued)

    async def _schedule_queued(self) -> None:
        while self._queued:
            self._schedule_batch()
            await trio.lowlevel.checkpoint()

    def _schedule_batch(self) -> None:
        for _ in range(min(BATCH_SIZE, len(self._queued))):
            group = self._queued.popitem(last=False)[0]
            self._schedule(group)
            self._signals.notify(group)

    def _schedule(self, group: int) -> None:
        replica = self._replicas[group]
        assignment = self._machine.by_group.get(group)
        is_hosted = assignment is not None and self._leaders.local_id in assignment.hosts
        self._stream_subjects.update(group, is_hosted=is_hosted)
        self._update_direct_gets(group, replica)
        if self._nursery is None or group in self._reconciling:
            return
        if self._next_step(group, replica) is not None:
            self._reconciling.add(group)
            self._nursery.start_soon(self._reconcile, group, replica)
        elif not replica.on_disk and group not in self._machine.by_group:
            del self._replicas[group]

    async def _reconcile(self, group: int, replica: ReplicaState) -> None:
        """Run steps until the replica matches its assignment."""
        while (step := self._next_step(group, replica)) is not None:
            try:
                await self._run_step(step, group, replica, self._machine.by_group.get(group))
            except ApiError as error:
                self._log.debug(f"JetStream: group {group}: {step.name} failed, retrying: {error}")
                await trio.sleep(RETRY_S)
            except Exception as error:
                report_internal_error(self._log, f"the {step.name} step of a replica", error)
                await trio.sleep(REOPEN_S)
            self._signals.notify(group)
        self._reconciling.discard(group)
        self._signals.notify(group)
        self._schedule(group)

    async def _run_step(
        self, step: Step, group: int, replica: ReplicaState, assignment: StreamAssignment | None
    ) -> None:
        if step is Step.LEAVE:
            if replica.may_convert and replica.lost_leadership:
                # The stream still takes the messages that are on their way, as long as it has its subscriptions.
                await self._claims.wait_arrived(group)
            replica.may_convert = False
            replica.is_serving = False
            self._claims.withdraw(group)
            self._update_direct_gets(group, replica)
            account, stream = self._registry.by_group.get(group, (None, None))
            consumers = list(stream.consumers.values()) if stream else []
            await self._lifecycle.stop_serving(group, deleted=assignment is None)
            if assignment is None:
                with suppress(ApiError):  # leadership was lost, which has ended the pulls
                    await self._store.execute(group, commands.EndPulls())
            if assignment is not None and len(assignment.hosts) > 1 and account and stream:
                await self._coordinator.on_leadership_change(account, stream, consumers, False)
            return
        if step is Step.REMOVE or assignment is None:
            reason = await self._quarantine_reason(group, assignment)
            if not self._machine.was_deleted(group):
                # A meta entry that is not applied yet may have reassigned the stream to this node.
                await self._coordinator.catch_up()
            if self._next_step(group, replica) is not Step.REMOVE:
                return
            if reason:
                await self._store.operate(Quarantine(group, reason))
            if assignment is not None:
                self._store.operate_nowait(ForgetStream(group))
            await self._store.operate(RemoveStream(group))
            self._unverified.discard(group)
            replica.on_disk = replica.is_open = replica.is_readable = False
            self._leaders.forget(group)
            return
        match step:
            case Step.OPEN:
                await self._open(replica, assignment)
            case Step.CONFIGURE:
                await self._configure(replica, assignment)
            case Step.SERVE:
                account, stream = self._registry.by_group[group]
                # Only an earlier leader can have created consumers, and the first term has none before it.
                may_have_consumers = not replica.is_new or self._leaders.term(group) > FIRST_TERM
                replica.lost_leadership = replica.is_new = False
                await self._lifecycle.serve(account, stream, may_have_consumers=may_have_consumers)
                replica.is_serving = True
                self._update_direct_gets(group, replica)
                if not replica.lost_leadership:
                    self._claims.offer(group)
                    self._swaps.on_subscribed(account, stream, assignment)
                if stream.consumers:
                    with suppress(ApiError):  # leadership was lost, and the next leader gets the inboxes
                        await self._store.execute(group, commands.EndInheritedPulls())
                if len(assignment.hosts) > 1:
                    await self._coordinator.on_leadership_change(account, stream, list(stream.consumers.values()), True)
            case Step.MOVE:
                replica.may_convert = assignment.config.storage == "memory"
                self._store.start_move(assignment)
                replica.requested_move = assignment.move_index
            case Step.SETTLE:
                await self._coordinator.on_move_complete(assignment)
            case _:
                assert_never(step)

    async def _configure(self, replica: ReplicaState, assignment: StreamAssignment) -> None:
        """Commit the assigned configuration to the stream's log, unless that has it already."""
        group, term = assignment.group, self._leaders.term(assignment.group)
        if not is_engine_config(await self._store.query(group, queries.Config()), assignment.config):
            if len(assignment.hosts) > 1 and replica.caught_up_term != term:
                # An earlier leader may have committed a later configuration than this node knows.
                await self._coordinator.catch_up()
                replica.caught_up_term = term
                return
            await self._store.execute(group, commands.Update(encode_engine_config(assignment.config)))
        replica.version = assignment.version
        await self._lifecycle.reconfigure(group)
        if replica.is_serving and (owner := self._registry.by_group.get(group)):
            self._swaps.on_subscribed(*owner, assignment)

    async def _quarantine_reason(self, group: int, assignment: StreamAssignment | None) -> str:
        """Return why a replica due for removal may hold the only copy of some messages, or an empty string."""
        if group in self._unverified:
            return "the node had lost its identity, and the meta group does not assign this stream to it"
        if self._machine.was_deleted(group):
            cutoff_ns = self._machine.find_cutoff(group)
            if cutoff_ns is None or await self._store.operate(LastMessageTime(group)) <= cutoff_ns:
                return ""
            return f"the stream was deleted, but this replica stored messages after {rfc3339(cutoff_ns)}"
        if assignment is None:
            return "the meta group has no record of this stream"
        try:
            view = await self._store.operate(GroupStatus(group))
            is_assigned, last_term = view.is_assigned, view.last_term
        except ApiError:
            is_assigned, last_term = True, 0  # the WAL has no replica, but files may have outlived it
        with suppress(ApiError):
            if not is_assigned or epoch(await self._coordinator.leader_term(group)) == epoch(last_term):
                return ""
        return "the stream may have resumed without this replica after a lost quorum"

    async def _open_later(self, group: int, replica: ReplicaState) -> None:
        await trio.sleep(REOPEN_S)
        replica.open_error = ""
        self._schedule(group)

    async def _open(self, replica: ReplicaState, assignment: StreamAssignment) -> None:
        name, replica.on_disk = assignment.config.name, True
        if assignment.group not in self._registry.by_group:
            replica.open_error = f"account {assignment.account!r} is not loaded yet, or no longer exists"
            self._log.warn(
                f"JetStream: cannot open stream {name!r}: {replica.open_error}", About(assignment.account, name)
            )
            return
        try:
            await self._store.open(assignment)
        except ApiError as error:
            replica.open_error = str(error)
            self._log.error(
                f"JetStream: cannot open stream {name!r} of account {assignment.account!r}: {error}",
                About(assignment.account, name),
            )
            if error.code == HTTPStatus.SERVICE_UNAVAILABLE and self._nursery is not None:
                self._nursery.start_soon(self._open_later, assignment.group, replica)
            return
        replica.is_open = True
