"""Moves leaders and readers off a node whose disk is slow or hung, where other nodes can take over.

See `docs/design/raft.md#slow-disks`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from typing import Final

import trio

from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.shared.engine.operations import META
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.telemetry.log import Logger

STALL_S: Final = 1.0
"""A disk that has delayed the stream worker for this long is slow or hung."""
HAND_OVER_S: Final = 3.0
"""A shorter stall only delays publishes, while a handover fails some. Nodes that share the disk have announced their own
stall by then."""
CHECK_INTERVAL_S: Final = 0.25
PEER_COOLDOWN_S: Final = 10.0
"""A peer takes over no sooner than this after its own stall. Nodes that share the disk recover one after another."""
TRANSFER_INTERVAL_S: Final = 2.0
"""Interval between attempts to hand over one group."""


def describe_stall(stalled_s: float) -> str:
    """Return the error message for a stall of this length, or an empty string if it is too short to matter."""
    if stalled_s < STALL_S:
        return ""
    return f"streams have been stalled for {stalled_s:.1f} s; the disk is probably slow or hung"


def find_successors(members: Collection[int], responsive: Collection[int]) -> list[int]:
    """Return the responsive members of a group if they form a quorum, and otherwise nothing."""
    successors = [node_id for node_id in members if node_id in responsive]
    return successors if len(successors) > len(members) // 2 else []


class DiskStallWatch:
    """Reports a stall of this node's disk, and hands work to other nodes while it lasts."""

    def __init__(
        self,
        stalled_s: Callable[[], float],
        machine: MetaStateMachine,
        nodes: Membership,
        leaders: LeaderTracker,
        reconciler: Reconciler,
        transfers: LeaderTransfers,
        log: Logger,
    ) -> None:
        self._stalled_s = stalled_s
        self._machine = machine
        self._nodes = nodes
        self._leaders = leaders
        self._reconciler = reconciler
        self._transfers = transfers
        self._log = log
        self._retry_at: dict[int, float] = {}

    async def run(self) -> None:
        """Watch the disk until cancelled."""
        while True:
            while (stalled_s := self._stalled_s()) < STALL_S:
                await trio.sleep_until(min(find_next_tick(STALL_S), trio.current_time() + STALL_S - stalled_s))
            self._log.warn(f"JetStream: {describe_stall(stalled_s)}")
            self._announce(is_stalled=True)
            while (stalled_s := self._stalled_s()) >= STALL_S:
                if stalled_s >= HAND_OVER_S:
                    self._hand_over()
                await trio.sleep(CHECK_INTERVAL_S)
            self._log.info("JetStream: streams are no longer stalled")
            self._announce(is_stalled=False)
            self._yield_groups(frozenset())
            self._retry_at.clear()

    def _announce(self, *, is_stalled: bool) -> None:
        self._nodes.update_local(is_stalled=is_stalled)
        self._nodes.announce()

    def _yield_groups(self, groups: frozenset[int]) -> None:
        self._reconciler.yield_groups(groups)
        self._transfers.yield_groups(groups)

    def _hand_over(self) -> None:
        """Give up the groups that work without this node. The others are better served late than not at all."""
        responsive = self._nodes.nodes_without_stall(for_s=PEER_COOLDOWN_S)
        members: dict[int, Collection[int]] = {
            group: assignment.peers
            for group, assignment in self._machine.by_group.items()
            if self._leaders.local_id in assignment.hosts
        }
        members[META] = self._machine.nodes
        successors = {group: found for group, each in members.items() if (found := find_successors(each, responsive))}
        self._yield_groups(frozenset(successors))
        now = trio.current_time()
        for group, candidates in successors.items():
            if self._leaders.is_leader(group) and now >= self._retry_at.get(group, now):
                self._retry_at[group] = now + TRANSFER_INTERVAL_S
                # A random choice spreads the leaders, and gets past a peer that cannot catch up.
                self._transfers.start(group, random.choice(candidates))
