"""The reconciler's calls to other nodes, and its leadership advisories."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.config import count_consumer_replicas
from natsfleet.jetstream_node.streams.advisories import Advisory, leader_changed
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.shared.process.batches import for_each_batch


class RpcCoordinator:
    """Implements `Coordinator` with RPCs."""

    def __init__(
        self, rpc: PeerRpc, nodes: Membership, info_builder: InfoBuilder, advise: Callable[[int, Advisory], None]
    ) -> None:
        self._rpc = rpc
        self._nodes = nodes
        self._info_builder = info_builder
        self._advise = advise

    async def catch_up(self) -> None:
        await self._rpc.commit(entries.Barrier())

    async def leader_term(self, group: int) -> int:
        return (await self._rpc.call_leader(group, messages.GetTerm())).term

    async def on_move_complete(self, assignment: StreamAssignment) -> None:
        await self._rpc.commit(entries.CompleteMove(assignment.account, assignment.config.name, assignment.move_index))

    async def on_leadership_change(
        self, account: Account, stream: Stream, consumers: Collection[Consumer], is_leader: bool
    ) -> None:
        """Publish `LEADER_ELECTED` on gaining leadership, or `QUORUM_LOST` on losing it with too few peers online."""
        online, peers = {announcement.node_id for announcement in self._nodes.online_nodes()}, stream.assignment.peers
        if not is_leader and 2 * sum(peer in online for peer in peers) > len(peers):
            return
        replicated = [each for each in consumers if count_consumer_replicas(each.config, stream.config) > 1]
        await self._advise_leader(account, stream, [None], is_leader=is_leader)
        if replicated:
            await self._advise_leader(account, stream, replicated, is_leader=is_leader)

    async def _advise_leader(
        self, account: Account, stream: Stream, consumers: Sequence[Consumer | None], *, is_leader: bool
    ) -> None:
        """Publish an advisory for each consumer, or for the stream if it is None. All have the same peers."""
        cluster = await self._info_builder.cluster_info(stream, consumers[0])
        if cluster is None or cluster.replicas is None or is_leader != bool(cluster.leader):
            return

        def advise(batch: Sequence[Consumer | None]) -> None:
            for consumer in batch:
                name = consumer.name if consumer else ""
                self._advise(account.number, leader_changed(account.name, stream.name, cluster, consumer=name))

        await for_each_batch(consumers, advise)
