"""Transfers the leadership of groups. Their input stops first, so that no request fails.

See `docs/design/raft.md#handover`.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.replicas.claims import Claims
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.shared.engine.operations import META, CompleteTransfer, ConfirmLeadership, TransferLeadership
from natsfleet.shared.process.ticks import wait_for_tick

ACK_GRACE_S: Final = 0.05
"""Without claims, clients get this long to ack the messages that have been delivered."""
REQUESTS_TIMEOUT_S: Final = 0.3
"""How long a transfer waits for the API requests that this node has accepted."""
HANDOVER_S: Final = 4.0
"""How long after a quorum has last confirmed a leader that node may still forward the changes of its term."""
INTERVAL_S: Final = 1.0


class _Handover(NamedTuple):
    term: int
    deadline: float


class _Transfer:
    __slots__ = ("input_stopped", "scope", "settled")

    def __init__(self) -> None:
        self.input_stopped = trio.Event()
        self.settled = trio.Event()
        self.scope = trio.CancelScope()


class LeaderTransfers:
    """Prepares the transfers that the stream worker begins, whether the control plane has asked for them or not."""

    def __init__(self, store: WorkerClient, leaders: LeaderTracker, claims: Claims, lifecycle: StreamLifecycle) -> None:
        self._store = store
        self._leaders = leaders
        self._claims = claims
        self._lifecycle = lifecycle
        self._preparing: dict[int, _Transfer] = {}
        self._handovers: dict[int, _Handover] = {}
        """The oldest is first. An entry outlives the replica, because earlier requests may still be queued."""
        self._yielded: frozenset[int] = frozenset()

    async def run(
        self,
        wait_requests: Callable[[int], Awaitable[None]],
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Run until cancelled. `wait_requests` waits until a group has no unanswered API request on this node."""
        self._wait_requests = wait_requests
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    def start(self, group: int, transferee: int) -> None:
        """Start transferring leadership of a group. A `transferee` of 0 selects the most up-to-date follower."""
        self._store.operate_nowait(TransferLeadership(group, transferee))

    async def step_down(self, group: int, transferee: int) -> None:
        """Like `start`, but return only when later requests go to the next leader."""
        await self._store.operate(TransferLeadership(group, transferee))
        if (transfer := self._preparing.get(group)) is not None:
            await transfer.input_stopped.wait()

    def on_change(self, group: int, *, is_active: bool) -> None:
        """Prepare a transfer that has begun, or serve the group again after one has failed."""
        self._cancel(group)
        if is_active:
            transfer = self._preparing[group] = _Transfer()
            self._nursery.start_soon(self._prepare, group, transfer)
        else:
            self._handovers.pop(group, None)
            self._leaders.end_transfer(group)
            self._resume(group)

    def on_settled(self, group: int) -> None:
        """Flush the output of a stream that republishes, which the stream worker has now sent completely."""
        if (transfer := self._preparing.get(group)) is not None:
            transfer.settled.set()

    def on_leader_change(self, group: int) -> None:
        if not self._leaders.is_leader(group):
            self._cancel(group)

    def handed_over_term(self, group: int) -> int | None:
        """Return the term that this node is ending with a transfer, or has just ended so."""
        handover = self._handovers.get(group)
        return handover.term if handover and trio.current_time() < handover.deadline else None

    async def _record_handover(self, group: int, recorded: trio.Event) -> None:
        """A leader that has been replaced without knowing it can begin a transfer too, so a quorum must confirm it."""
        now, handovers = trio.current_time(), self._handovers
        handover = _Handover(self._leaders.term(group), now + HANDOVER_S)
        with suppress(ApiError):
            await self._store.operate(ConfirmLeadership(group))
            handovers.pop(group, None)
            while handovers and handovers[oldest := next(iter(handovers))].deadline < now:
                del handovers[oldest]
            handovers[group] = handover
        recorded.set()

    def _cancel(self, group: int) -> None:
        if (transfer := self._preparing.pop(group, None)) is not None:
            transfer.scope.cancel()
            transfer.input_stopped.set()

    async def _prepare(self, group: int, transfer: _Transfer) -> None:
        if transfer.scope.cancel_called:
            return
        with transfer.scope:
            was_claimed = await self._claims.suspend(group)
            if not was_claimed and group != META:
                await trio.sleep(ACK_GRACE_S)
            # The servers that follow no claims now answer "no responders", after which clients try again.
            self._lifecycle.drain(group)
            transfer.input_stopped.set()
            self._nursery.start_soon(self._record_handover, group, recorded := trio.Event())
            with trio.move_on_after(REQUESTS_TIMEOUT_S):
                await recorded.wait()
                await self._wait_requests(group)
            await trio.lowlevel.checkpoint_if_cancelled()
            self._leaders.begin_transfer(group)
            completion = CompleteTransfer(group, forwards_pulls=was_claimed, offline=self._leaders.list_offline())
            self._store.operate_nowait(completion)
            # The end of the transfer cancels both waits. The stream worker limits its own wait for the flush.
            await transfer.settled.wait()
            await self._claims.flush_output(group)
            self._store.operate_nowait(completion)

    def yield_groups(self, groups: frozenset[int]) -> None:
        """Leave the messages of exactly these groups to other nodes, without the worker's help.

        A blocked worker cannot report that it has lost its leaderships, and the messages for it would pile up.
        """
        before, self._yielded = self._yielded, groups
        for group in groups - before:
            if self._leaders.is_leader(group):
                self._claims.suspend_nowait(group)
            self._lifecycle.drain(group)
        for group in before - groups - self._preparing.keys():
            self._resume(group)

    def _resume(self, group: int) -> None:
        if group not in self._yielded:
            self._lifecycle.resume(group)
            self._claims.resume(group)


async def migrate_leaders(
    machine: MetaStateMachine, nodes: Membership, leaders: LeaderTracker, transfers: LeaderTransfers
) -> None:
    """Transfer leadership to connected peers until cancelled. A stream without such a peer keeps its leader."""
    while True:
        await wait_for_tick(INTERVAL_S)
        for account in nodes.local.disconnected_accounts:
            connected = {node.node_id for node in nodes.online_nodes() if account not in node.disconnected_accounts}
            for group, assignment in machine.by_group.items():
                is_affected = assignment.account == account and leaders.is_leader(group)
                if is_affected and (peers := sorted(connected.intersection(assignment.peers))):
                    # A random choice spreads the leaders, and gets past a peer that cannot catch up.
                    transfers.start(group, random.choice(peers))
