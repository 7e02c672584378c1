"""The system requests behind `natsfleet admin`: move leaders off a node, rebalance them, finalize an upgrade."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from services.jetstream_node.colleagues_loop import Colleagues
from services.jetstream_node.hosting.hosting_loop import Hosting
from services.jetstream_node.leaders_loop import Leaders
from services.jetstream_node.meta.machine import MetaMachine
from services.jetstream_node.nodes.balance import balanced_leaders
from services.jetstream_node.nodes.nodes_loop import Nodes
from services.jetstream_node.refusals import Refusal
from services.shared.engine.streams import META
from services.shared.wire.jetstream_errors import ErrorCode

TRANSFERS_AT_ONCE: Final = 64
TRANSFER_TIMEOUT_S: Final = 1.5
TRANSFER_ATTEMPTS: Final = 3
ANY_FOLLOWER: Final = 0


class MaintenanceRequest(msgspec.Struct, frozen=True):
    """The body of `$SYS.REQ.SERVER.<id>.MAINTENANCE`."""

    action: Literal["drain", "balance", "finalize"]


class Maintenance:
    """Acts for one node."""

    def __init__(self, machine: MetaMachine, nodes: Nodes, leaders: Leaders, hosting: Hosting, rpc: Colleagues) -> None:
        self._machine = machine
        self._nodes = nodes
        self._leaders = leaders
        self._hosting = hosting
        self._rpc = rpc

    async def run(self, request: MaintenanceRequest) -> str:
        """Returns a sentence for the operator. Raises Refusal."""
        if request.action == "finalize":
            return await self._finalize()
        peers = {group: row.peers for group, row in self._machine.by_group.items()}
        if request.action == "drain":
            peers[META] = tuple(self._machine.nodes)
            return await self._transfer({group: ANY_FOLLOWER for group in peers if len(peers[group]) > 1})
        present = {group: list(filter(self._nodes.is_there, nodes)) for group, nodes in peers.items()}
        return await self._transfer(balanced_leaders(present))

    async def _transfer(self, targets: Mapping[int, int]) -> str:
        def remaining() -> list[int]:
            return [group for group, node in targets.items() if node != self._leaders.me and self._leaders.is_me(group)]

        count = len(remaining())
        for _ in range(TRANSFER_ATTEMPTS):
            groups = remaining()
            for start in range(0, len(groups), TRANSFERS_AT_ONCE):
                batch = groups[start : start + TRANSFERS_AT_ONCE]
                for group in batch:
                    self._hosting.hand_over(group, targets[group])
                await self._hosting.handed_over(batch, within_s=TRANSFER_TIMEOUT_S)
        if left := len(remaining()):
            raise Refusal(ErrorCode.UNAVAILABLE, f"no follower took over {left} of {count} groups; see /why/quorum")
        return f"moved {count} leader(s)"

    async def _finalize(self) -> str:
        present = {hello.number: hello.store_format_max for hello in self._nodes.present()}
        if missing := sorted(node.name for node in self._machine.nodes.values() if node.number not in present):
            raise Refusal(ErrorCode.UNAVAILABLE, f"cannot finalize while nodes are unreachable: {', '.join(missing)}")
        if len(set(present.values())) > 1:
            raise Refusal(ErrorCode.UNAVAILABLE, "cannot finalize: the nodes support different formats; finish the upgrade first")
        newest = min(present.values())
        if newest <= self._machine.store_format:
            return f"the cluster already uses format {newest}, the newest of this release"
        await self._rpc.commit({"nothing": {"store_format": newest}})
        return f"finalized at format {newest}"
