"""The system requests behind `natsfleet admin`: move or rebalance leaders, remove a node, finalize an upgrade."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, Literal

import msgspec
import trio

from natsfleet.jetstream_node.api.meta_leader.node_removal import NodeRemover
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.stepdown import balance_leaders
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.replicas.reconciler import Reconciler
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.engine.operations import META
from natsfleet.shared.system.removal import Removal, RemovalStatus
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted

TRANSFERS_AT_ONCE: Final = 64
TRANSFER_TIMEOUT_S: Final = 2.0
TRANSFER_ATTEMPTS: Final = 3
FINALIZE_RETRY_S: Final = 1.0
ANY_FOLLOWER: Final = 0


class MaintenanceRequest(msgspec.Struct, frozen=True):
    """The body of `$SYS.REQ.SERVER.<id>.MAINTENANCE`."""

    action: Literal["drain", "balance", "finalize", "remove"]
    removal: Removal = Removal()


class Maintenance:
    """Executes maintenance requests on this node."""

    def __init__(
        self,
        machine: MetaStateMachine,
        nodes: Membership,
        leaders: LeaderTracker,
        reconciler: Reconciler,
        transfers: LeaderTransfers,
        rpc: PeerRpc,
        remover: NodeRemover,
    ) -> None:
        self._remover = remover
        self._machine = machine
        self._nodes = nodes
        self._leaders = leaders
        self._reconciler = reconciler
        self._transfers = transfers
        self._rpc = rpc

    async def run(self, request: MaintenanceRequest) -> str | RemovalStatus:
        """Run the action and return a summary for the operator. Raise ApiError on failure."""
        if request.action == "remove":
            return await self._remover.advance(request.removal)
        if request.action == "finalize":
            return await self._finalize()
        peers = {group: assignment.peers for group, assignment in self._machine.by_group.items()}
        if request.action == "drain":
            peers[META] = tuple(self._machine.nodes)
            return await self._transfer({group: ANY_FOLLOWER for group in peers if len(peers[group]) > 1})
        online = {group: list(filter(self._nodes.is_online, nodes)) for group, nodes in peers.items()}
        return await self._transfer(balance_leaders(online))

    async def finalize_when_possible(self) -> None:
        """Finalize at this release's newest format once all nodes are online and can read it."""
        while self._machine.store_format < self._nodes.local.store_format_max:
            with suppress(ApiError):
                await self._finalize()
            await trio.sleep(FINALIZE_RETRY_S)

    async def _transfer(self, targets: Mapping[int, int]) -> str:
        def remaining() -> list[int]:
            return [
                group
                for group, node in targets.items()
                if node != self._leaders.local_id and self._leaders.is_leader(group)
            ]

        count = len(remaining())
        for _ in range(TRANSFER_ATTEMPTS):
            groups = remaining()
            for start in range(0, len(groups), TRANSFERS_AT_ONCE):
                batch = groups[start : start + TRANSFERS_AT_ONCE]
                for group in batch:
                    self._transfers.start(group, targets[group])
                await self._reconciler.wait_transferred(batch, timeout_s=TRANSFER_TIMEOUT_S)
        if failed := len(remaining()):
            raise ApiError(ErrorCode.UNAVAILABLE, f"no follower took over {failed} of {count} groups; see /why/quorum")
        return f"moved {counted(count, 'leader')}"

    async def _finalize(self) -> str:
        online = {announcement.node_id: announcement.store_format_max for announcement in self._nodes.online_nodes()}
        if missing := sorted(node.name for node in self._machine.nodes.values() if node.node_id not in online):
            raise ApiError(ErrorCode.UNAVAILABLE, f"cannot finalize while nodes are unreachable: {', '.join(missing)}")
        if len(set(online.values())) > 1:
            raise ApiError(
                ErrorCode.UNAVAILABLE, "cannot finalize: the nodes support different formats; finish the upgrade first"
            )
        newest = min(online.values())
        if newest <= self._machine.store_format:
            return f"the cluster already uses format {newest}, the newest of this release"
        await self._rpc.commit(entries.Barrier(store_format=newest))
        return f"finalized at format {newest}"
