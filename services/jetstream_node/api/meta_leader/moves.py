"""Changes the placement of existing streams. Runs on the meta leader.

A change is a desired state (`docs/design/raft.md#placement`). It is refused at once, or it stays in the meta state
until it is reached or replaced. Callers call `measure` and then hold the assigner's lock, unless a method says
otherwise.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.api.meta_leader.assignments import Move, StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.last_copies import list_unvouched
from natsfleet.jetstream_node.api.meta_leader.move_commits import MoveCommitter
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.meta.placement import has_quorum
from natsfleet.jetstream_node.meta.removal import needs_move
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine, StreamAssignment
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.plurals import counted

NAMES_MAX: Final = 10
"""The number of streams that an error names."""


def changes_peers(old: StreamConfig, new: StreamConfig) -> bool:
    """Return whether an update has a new replica count or placement."""
    return new.num_replicas != old.num_replicas or new.placement != old.placement


class StreamMover:
    """Plans and commits moves."""

    def __init__(
        self,
        assigner: StreamAssigner,
        machine: MetaStateMachine,
        selector: PeerSelector,
        nodes: Membership,
        rpc: PeerRpc,
        registry: Registry,
    ) -> None:
        self._assigner = assigner
        self._machine = machine
        self._selector = selector
        self._nodes = nodes
        self._rpc = rpc
        self._registry = registry
        self._commits = MoveCommitter(assigner, selector, rpc, registry)

    async def measure(self) -> None:
        """Refresh the sizes by which moves are placed. The caller must not hold the lock."""
        await self._commits.measure()

    async def plan_update(self, stream: Stream, config: StreamConfig) -> Move | None:
        """Return the move that a new replica count or placement needs, otherwise None.

        Raise ApiError if the peers, new or unchanged, cannot take the stream with this configuration.
        """
        scales = config.num_replicas != stream.config.num_replicas
        if scales and config.placement != stream.config.placement:
            raise ApiError(ErrorCode.MOVE_AND_SCALE)
        if changes_peers(stream.config, config):
            move = await self._plan_scaling(stream, config) if scales else self._plan_placement(stream, config)
            self._commits.reserve(stream, move)
            return move
        self._selector.check_growth(stream, config)
        self.check_quorum(stream)
        return None

    def check_quorum(self, stream: Stream) -> None:
        """Raise ApiError if too few of a stream's nodes are online for it to have a leader. This needs no lock."""
        if not any(self._list_quorums(stream)):
            is_offline = not any(map(self._nodes.is_online, stream.assignment.hosts))
            raise ApiError(ErrorCode.STREAM_OFFLINE if is_offline else ErrorCode.UNAVAILABLE)

    def _plan_placement(self, stream: Stream, config: StreamConfig) -> Move:
        self._check_movable(stream)
        return Move(self._selector.place(stream, config))

    async def _plan_scaling(self, stream: Stream, config: StreamConfig) -> Move:
        assignment, is_online = stream.assignment, self._nodes.is_online
        if assignment.origin is not None and assignment.origin.config.placement != config.placement:
            raise ApiError(ErrorCode.MOVE_IN_PROGRESS)
        if all(self._list_quorums(stream)):
            return Move(self._selector.place(stream, config))
        if config.num_replicas > stream.config.num_replicas or not any(map(is_online, assignment.hosts)):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        peers = tuple(filter(is_online, self._selector.place(stream, config)))
        offline = [host for host in assignment.hosts if not is_online(host)]
        return await self._plan_rescue(stream, peers, offline, force=False)

    async def _plan_rescue(
        self, stream: Stream, peers: tuple[int, ...], offline: Sequence[int], *, force: bool
    ) -> Move:
        """Plan a move of a stream that seems to lack a quorum. If it does, it resumes without the `offline` hosts.

        Without `force`, raise ApiError if that could lose acknowledged messages.
        """
        is_unvouched = not force and bool(await list_unvouched([stream.assignment], self._rpc))
        # A meta leader that has just started does not know yet which nodes are online.
        has_leader, is_online = await self._rpc.has_leader(stream.group), self._nodes.is_online
        # A node may have returned during those calls, and may have the only copy.
        if has_leader or all(self._list_quorums(stream)):
            return Move(peers)
        if not any(map(is_online, stream.assignment.settled_peers)):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        if is_unvouched:
            down = sorted(self._nodes.name_of(host) for host in stream.assignment.hosts if not is_online(host))
            raise ApiError(
                ErrorCode.STREAM_OFFLINE,
                f"the stream may have messages only on nodes that are down ({', '.join(down)}). Start those nodes, or "
                'give up those messages with "force": true in STREAM.PEER.REMOVE or with `natsfleet admin remove --force`',
            )
        return Move(peers, abandoned=tuple(host for host in offline if not is_online(host)))

    def _list_quorums(self, stream: Stream) -> list[bool]:
        """Return whether a quorum is online among the peers before and after a move. Either may be the voters."""
        assignment = stream.assignment
        return [has_quorum(peers, self._nodes.is_online) for peers in (assignment.settled_peers, assignment.peers)]

    def _check_movable(self, stream: Stream) -> None:
        if (origin := stream.assignment.origin) is not None:
            is_move = origin.config.num_replicas == stream.config.num_replicas
            raise ApiError(ErrorCode.MOVE_IN_PROGRESS if is_move else ErrorCode.RECONFIGURATION_IN_PROGRESS)
        if not all(self._list_quorums(stream)):
            raise ApiError(ErrorCode.STREAM_OFFLINE)

    async def wait_until_reported(self, stream: Stream) -> None:
        """Wait until the stream's info shows a committed move. This needs no lock."""
        await self._commits.wait_until_reported([stream.group])

    async def move_off(self, account: Account, stream: Stream, node_id: int, tags: Sequence[str], *, now: str) -> None:
        """Move a stream off `node_id`, to nodes with `tags`, without changing its configuration."""
        peers = self._selector.move_off(stream, node_id, tags)
        self._check_movable(stream)
        await self._commits.commit(account, stream, Move(peers), now)

    async def evacuate_peer(self, account: Account, stream: Stream, node_id: int, *, now: str) -> None:
        """Move a stream's replica from `node_id` to another node."""
        if not any(self._list_quorums(stream)):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        await self._commits.commit(account, stream, Move(self._selector.replace_peer(stream, node_id)), now)

    async def remove_peer(self, account: Account, stream: Stream, node_id: int, *, now: str, force: bool) -> None:
        """Like `evacuate_peer`, but a stream without a quorum stops waiting for `node_id` if that node is down."""
        if all(self._list_quorums(stream)) or self._nodes.is_online(node_id):
            await self.evacuate_peer(account, stream, node_id, now=now)
            return
        if not any(map(self._nodes.is_online, stream.assignment.hosts)):
            raise ApiError(ErrorCode.STREAM_OFFLINE)
        move = await self._plan_rescue(stream, self._selector.replace_peer(stream, node_id), [node_id], force=force)
        await self._commits.commit(account, stream, move, now)

    async def cancel(self, account: Account, stream: Stream, *, now: str) -> None:
        """Restore the peers, the replica count and the placement from before a move. Other changes stay."""
        origin = stream.assignment.origin
        if origin is None:
            raise ApiError(ErrorCode.NO_RECONFIGURATION)
        peers = tuple(peer for peer in origin.peers if peer in self._machine.nodes)
        if not peers:
            raise ApiError(ErrorCode.PEER_REMAP_FAILED, "the servers that the stream is moving from were removed")
        config = replace(stream.config, num_replicas=origin.config.num_replicas, placement=origin.config.placement)
        await self._assigner.update(account, stream, config, now=now, move=Move(peers))

    def _list_hosted(self, node_id: int) -> list[int]:
        return [group for group, assignment in self._machine.by_group.items() if node_id in assignment.hosts]

    def _plan_without(self, stream: Stream, node_id: int) -> tuple[int, ...]:
        """Return the stream's peers with `node_id` replaced, or else only the others."""
        try:
            return self._selector.replace_peer(stream, node_id)
        except ApiError:
            return tuple(peer for peer in stream.assignment.peers if peer != node_id)

    async def list_stranded(self, node_id: int) -> list[StreamAssignment]:
        """Return the streams on a node that no other online node has or can take. The caller must not hold the lock."""
        is_online = self._nodes.is_online
        stranded = []
        for group in self._list_hosted(node_id):
            assignment = self._machine.by_group.get(group)
            if assignment is None or any(is_online(peer) for peer in assignment.peers if peer != node_id):
                continue
            await self.measure()
            registered = self._registry.by_group.get(group)
            peers = self._plan_without(registered[1], node_id) if registered else ()
            if not any(map(is_online, peers)):
                stranded.append(assignment)
        return stranded

    async def evacuate(self, node_id: int, *, now: str) -> None:
        """Move all streams off a node. It keeps a replica for which there is no other node yet, until there is one.

        Raise ApiError at the end if that cannot be recorded for a stream, because it would have no peer left. This takes
        the lock.
        """
        staying = []

        def plan(account: Account, stream: Stream) -> Move | None:
            if node_id not in stream.assignment.peers:
                return None
            peers = self._plan_without(stream, node_id)
            is_replaced = len(peers) >= len(stream.assignment.peers)
            if peers and (is_replaced or node_id in stream.assignment.settled_peers):
                return Move(peers)
            staying.append(f"'{account.name} > {stream.name}'")
            return None

        await self._commits.commit_each(groups := self._list_hosted(node_id), plan, now)
        await self._commits.wait_until_reported(groups)
        if staying:
            raise ApiError(
                ErrorCode.PEER_REMAP_FAILED,
                f"peer remap failed: no other server can take {counted(len(staying), 'stream')}, such as "
                f"{', '.join(staying[:NAMES_MAX])}; all other streams are leaving the server",
            )

    def _list_unmoved(self, leaving: set[int]) -> list[int]:
        hosted = (each for each in self._machine.by_group.values() if not leaving.isdisjoint(each.hosts))
        return [each.group for each in hosted if needs_move(each, leaving)]

    async def rehearse_vacating(self, leaving: set[int]) -> dict[str, list[StreamAssignment]]:
        """Return the streams for which `vacate` would find no peers, by the reason. The caller must not hold the lock."""
        return await self._commits.rehearse(self._list_unmoved(leaving))

    async def vacate(self, leaving: set[int], *, now: str) -> None:
        """Move the streams off nodes that are being removed, each to a full set of peers. This takes the lock."""

        def plan(_: Account, stream: Stream) -> Move | None:
            try:
                return Move(self._selector.place_online(stream)) if needs_move(stream.assignment, leaving) else None
            except ApiError:
                return None  # the next rehearsal reports it

        await self._commits.commit_each(self._list_unmoved(leaving), plan, now)

    async def replace_removed(self, node_id: int, *, now: str) -> None:
        """Reassign the streams of a node that was removed for good. One without a spare node runs with fewer replicas.

        This takes the lock.
        """

        def plan(account: Account, stream: Stream) -> Move | None:
            assignment = stream.assignment
            if node_id not in assignment.hosts:
                return None
            has_survivor = any(host not in self._machine.removed for host in assignment.hosts)
            # An update without a change lets a move go on that has waited for this node's replacement.
            peers = self._plan_without(stream, node_id) if node_id in assignment.peers else assignment.peers
            return Move(peers) if peers and (has_survivor or all(self._list_quorums(stream))) else None

        await self._commits.commit_each(self._list_hosted(node_id), plan, now)

    async def reconcile(self, *, now: str) -> None:
        """Bring the peers of each stream closer to its replica count. This takes the lock."""
        await self._commits.commit_each(
            list(self._machine.unsettled), lambda _, stream: self._plan_reconciliation(stream), now
        )

    def _plan_reconciliation(self, stream: Stream) -> Move | None:
        """Replace the new peers that keep a stream from growing because they are absent, and add the missing ones.

        A move stops waiting for an absent peer that stays, unless that would cost the stream a working replica.
        """
        peers, settled = stream.assignment.peers, stream.assignment.settled_peers
        if set(settled) < set(peers):
            peers = tuple(peer for peer in peers if peer in settled or not self._nodes.is_absent(peer))
        peers = self._selector.add_offline(stream, self._selector.add_missing(stream, peers))
        if set(peers) != set(stream.assignment.peers):
            return Move(peers)
        is_stuck = self._selector.list_unawaited(stream, peers, is_patient=True)
        return Move(stream.assignment.peers) if is_stuck else None
