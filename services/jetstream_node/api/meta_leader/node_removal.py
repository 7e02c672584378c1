"""Takes nodes out of the meta group, after their replicas have moved (`docs/design/raft.md#placement`).

Each request of `natsfleet admin remove` takes the next step that the meta state calls for, so a removal has no state of
its own that an interruption or a new meta leader could lose.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence

from natsfleet.jetstream_node.api.meta_leader.assignments import StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.last_copies import list_endangered
from natsfleet.jetstream_node.api.meta_leader.moves import StreamMover
from natsfleet.jetstream_node.cluster.info import ClusterContext, find_move_obstacle
from natsfleet.jetstream_node.cluster.leaders import LeaderTracker
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.removal import (
    RemovalError,
    check_meta_quorum,
    name_streams,
    select_leaving,
)
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.replicas.transfers import LeaderTransfers
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.advisories import server_removed
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.engine.operations import META, GroupStatus
from natsfleet.shared.system.removal import Removal, RemovalStatus
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted
from natsfleet.shared.wire.times import rfc3339


class NodeRemover:
    """Removes nodes. `context` is None on a standalone node."""

    def __init__(
        self,
        assigner: StreamAssigner,
        mover: StreamMover,
        *,
        meta: MetaStore,
        store: WorkerClient,
        nodes: Membership,
        leaders: LeaderTracker,
        transfers: LeaderTransfers,
        rpc: PeerRpc,
        publisher: Publisher,
        context: ClusterContext | None,
    ) -> None:
        self._assigner = assigner
        self._mover = mover
        self._meta = meta
        self._machine = meta.machine
        self._store = store
        self._nodes = nodes
        self._leaders = leaders
        self._transfers = transfers
        self._rpc = rpc
        self._publisher = publisher
        self._context = context

    async def check_immediate_removal(self, node_id: int) -> None:
        """Raise ApiError if `commit_removal` could cost acknowledged messages. The caller must not hold the lock."""
        try:
            await self._check_last_copies({node_id}, remedy="run `natsfleet admin remove --force`")
        except RemovalError as error:
            raise ApiError(ErrorCode.PEER_REMAP_FAILED, str(error)) from None
        if self._nodes.is_online(node_id) and (stranded := await self._mover.list_stranded(node_id)):
            raise ApiError(
                ErrorCode.PEER_REMAP_FAILED,
                f"no other online node can take {counted(len(stranded), 'stream')} of {self._nodes.name_of(node_id)}: "
                f"{name_streams(stranded)}. Add or start a node, or change the placement or the size of those streams",
            )

    async def commit_removal(self, node_id: int) -> None:
        """Take a node out of the meta group, whatever it hosts. The caller holds the assigner's lock."""
        last_seen = self._nodes.peers().get(node_id, self._nodes.local)
        advisory = server_removed(
            server=self._nodes.name_of(node_id),
            server_id=last_seen.server_id if last_seen.node_id == node_id else "",
            cluster=self._nodes.cluster_of(node_id),
        )
        await self._meta.commit(entries.RemoveNode(node_id))
        self._nodes.set_being_removed(node_id, is_being_removed=False)
        if self._publisher.system is not None:
            self._publisher.advise(self._publisher.system, advisory)

    async def advance(self, removal: Removal) -> RemovalStatus:
        """Take the next step of a removal."""
        leaving: set[int] = set()
        try:
            if not self._leaders.is_leader(META):
                return self._refer_to_leader(removal)
            await self._meta.commit(entries.Barrier())  # a new leader may not have applied all entries
            leaving = self._select(removal)
            return await self._lead(removal, leaving)
        except RemovalError as error:
            for node_id in leaving:
                self._nodes.set_being_removed(node_id, is_being_removed=False)
            return RemovalStatus(refusal=str(error))
        except ApiError as error:  # as in a change of the meta leader
            return RemovalStatus(text=f"waiting for the meta group ({error.description})", is_blocked=True)

    def _select(self, removal: Removal) -> set[int]:
        members = {node.name: node_id for node_id, node in self._machine.nodes.items()}
        kept = [members[name] for name in removal.keep if name in members]
        clusters = set(map(self._nodes.cluster_of, kept)) or {self._nodes.local.cluster}
        neighbours = [name for name, node_id in members.items() if self._nodes.cluster_of(node_id) in clusters]
        return select_leaving(removal, members=members, neighbours=neighbours, removed=self._machine.removed)

    def _refer_to_leader(self, removal: Removal) -> RemovalStatus:
        """With nothing to remove, `keep` needs no leader, so that it does not hold up the repair of a cluster."""
        nodes = self._nodes
        known = {
            node.name for node in self._machine.nodes.values() if nodes.cluster_of(node.node_id) == nodes.local.cluster
        }
        known |= {node.name for node in nodes.online_nodes() if node.cluster == nodes.local.cluster}
        is_idle = bool(removal.keep) and known <= set(removal.keep)
        leader = next((node for node in self._nodes.online_nodes()[1:] if node.leader == node.node_id), None)
        if leader is not None:
            return RemovalStatus(leader_id=leader.server_id)
        if is_idle:
            return RemovalStatus(is_done=True)
        return RemovalStatus(text="waiting for a meta leader, which needs most nodes online", is_blocked=True)

    async def _lead(self, removal: Removal, leaving: set[int]) -> RemovalStatus:
        nodes, members = self._nodes, leaving & self._machine.nodes.keys()
        down = {node_id for node_id in members if not nodes.is_online(node_id)}
        if recent := [node_id for node_id in down if not nodes.is_absent(node_id)]:
            return RemovalStatus(text=f"waiting to see whether a restart brings back {self._join(recent)}")
        if members:
            await self._check(removal, members, down=down)
        if nodes.local.node_id in members:
            staying = (each for each in nodes.online_nodes() if each.node_id in self._machine.nodes.keys() - members)
            successor = next(staying)
            await self._transfers.step_down(META, successor.node_id)
            return RemovalStatus(text=f"moving the meta leader off {nodes.local.name}")
        # A node that is down goes first, because a stream without a quorum cannot move until it has gone.
        if emptied := await self._remove(down or members, if_empty=not down):
            return RemovalStatus(text=f"took {', '.join(emptied)} out of the meta group", nodes=emptied)
        now = rfc3339(time.time_ns())
        for node_id in leaving - members:
            if any(node_id in each.peers for each in self._list_hosted({node_id})):  # an earlier step has failed
                await self._mover.replace_removed(node_id, now=now)
        await self._mover.vacate(members, now=now)
        if hosted := self._list_hosted(leaving):
            return self._describe_moves(hosted)
        status = await self._store.operate(GroupStatus(META))
        if members or leaving & set(status.voters) or (leaving and status.is_changing):
            return RemovalStatus(text="waiting for the meta group to change its voters", is_blocked=True)
        return RemovalStatus(is_done=True)

    async def _check(self, removal: Removal, members: set[int], *, down: set[int]) -> None:
        """Raise RemovalError unless the cluster can do without these members. Otherwise, they get no new replicas."""
        is_online = self._nodes.is_online
        staying = {node_id: node.name for node_id, node in self._machine.nodes.items() if node_id not in members}
        check_meta_quorum(staying, is_online)
        if not removal.force:
            await self._check_last_copies(down, remedy="add --force")
        for node_id in members:
            self._nodes.set_being_removed(node_id, is_being_removed=True)
        # Without a spare node, a stream is no worse off once a dead node has gone. `keep` promises all replicas.
        if unplaced := await self._mover.rehearse_vacating(members if removal.keep else members - down):
            reasons = (f"{name_streams(streams)}: {reason}" for reason, streams in unplaced.items())
            raise RemovalError(
                f"the remaining nodes ({self._join(staying)}) cannot hold {'; '.join(reasons)}. "
                "Add or start a node, or change the replica count, the placement or the size of those streams"
            )

    async def _check_last_copies(self, node_ids: Collection[int], *, remedy: str) -> None:
        """Raise RemovalError if a stream on these nodes may have messages that no online node has."""
        is_online = self._nodes.is_online
        hosted = [each for each in self._machine.by_group.values() if any(host in node_ids for host in each.hosts)]
        if not hosted or not (lost := await list_endangered(hosted, self._rpc, is_online)):
            return
        absent = self._join({host for each in lost for host in each.hosts if not is_online(host)})
        raise RemovalError(
            f"{counted(len(lost), 'stream')} may have messages only on nodes that are down "
            f"({absent or self._join(node_ids)}): {name_streams(lost)}. "
            f"Start those nodes and try again, or {remedy} to give up those messages"
        )

    async def _remove(self, node_ids: set[int], *, if_empty: bool) -> tuple[str, ...]:
        """Return the names of the nodes, or nothing if they must be empty and are not, or if one is back."""
        async with self._assigner.lock.hold():
            if self._list_hosted(node_ids) if if_empty else any(map(self._nodes.is_online, node_ids)):
                return ()
            names = tuple(sorted(map(self._nodes.name_of, node_ids)))
            for node_id in node_ids:
                await self.commit_removal(node_id)
        for node_id in node_ids:
            await self._mover.replace_removed(node_id, now=rfc3339(time.time_ns()))
        return names

    def _list_hosted(self, node_ids: set[int]) -> list[StreamAssignment]:
        """Return the streams on these nodes, except for those that only removed nodes have, which cannot move."""
        return [
            each
            for each in self._machine.by_group.values()
            if not node_ids.isdisjoint(each.hosts) and any(host in self._machine.nodes for host in each.hosts)
        ]

    def _describe_moves(self, hosted: Sequence[StreamAssignment]) -> RemovalStatus:
        text = f"{counted(len(hosted), 'stream')} left to move"
        obstacles = [(each, self._context and find_move_obstacle(self._context, each)) for each in hosted]
        for assignment, obstacle in obstacles:
            if obstacle:
                text += f"; {name_streams([assignment])} is {obstacle.description}"
                return RemovalStatus(text=text, is_blocked=all(each for _, each in obstacles))
        return RemovalStatus(text=text)

    def _join(self, node_ids: Collection[int]) -> str:
        return ", ".join(sorted(map(self._nodes.name_of, node_ids)))
