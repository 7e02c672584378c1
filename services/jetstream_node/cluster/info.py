"""Builds the `cluster` object of stream, consumer and monitoring responses."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.cluster.roster import peer_id
from natsfleet.jetstream_node.meta.placement import has_quorum
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import Placement, StreamConfig
from natsfleet.jetstream_node.schema.info import ClusterInfo, MoveInfo, MoveOrigin, MovePeer, MoveStatus
from natsfleet.shared.engine.operations import FollowerStatus, RaftStatus
from natsfleet.shared.system.jetstream_status import ApiBacklog, CatchUp, MetaClusterInfo, MetaSnapshot, PeerInfo
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.times import ZERO_TIME, rfc3339

_STORAGE_CODES: Final = {"file": "F", "memory": "M"}


class ClusterContext(Struct, frozen=True, kw_only=True):
    """Values shared by all `cluster` objects. The functions take or return node IDs."""

    cluster: str
    system_account: str
    name_of: Callable[[int], str]
    cluster_of: Callable[[int], str] = lambda node_id: ""
    is_online: Callable[[int], bool] = lambda node_id: True
    list_removed: Callable[[], Collection[int]] = tuple
    describe_snapshot: Callable[[int], MetaSnapshot] = lambda entries: MetaSnapshot(pending_entries=entries)

    def locate(self, peers: Sequence[int]) -> str:
        """Return the cluster of the first of these nodes that is known, or else this node's."""
        return next(filter(None, map(self.cluster_of, peers)), self.cluster)


def build_cluster_info(context: ClusterContext, status: RaftStatus, *, group_name: str, since_ns: int) -> ClusterInfo:
    """Describe a replicated stream or consumer.

    `status` is the leader's Raft status, `since_ns` the time of its election.
    """
    return ClusterInfo(
        name=context.locate([status.leader]),
        raft_group=group_name,
        leader=context.name_of(status.leader) if status.leader else "",
        leader_since=rfc3339(since_ns) if status.leader else "",
        system_account=True,
        traffic_account=context.system_account,
        replicas=list_replicas(context, status),
    )


def build_single_replica_info(context: ClusterContext, leader: int) -> ClusterInfo:
    """Describe a stream or consumer that has one replica."""
    return ClusterInfo(name=context.locate([leader]), leader=context.name_of(leader))


def _list_offline(context: ClusterContext, nodes: Collection[int]) -> list[PeerInfo]:
    names = sorted(map(context.name_of, nodes))
    return [PeerInfo(name=name, current=False, offline=True, active=0, peer=peer_id(name)) for name in names]


def build_move_info(context: ClusterContext, assignment: StreamAssignment) -> MoveInfo | None:
    """Describe the target and origin of a move, or return None if the stream is not moving."""
    if assignment.origin is None:
        return None
    before = assignment.origin.config
    return MoveInfo(
        created=assignment.origin.started or ZERO_TIME,
        name=context.locate(assignment.peers),
        replicas=[MovePeer(name, peer_id(name)) for name in sorted(map(context.name_of, assignment.peers))],
        origin=MoveOrigin(before.num_replicas, None if before.placement == Placement() else before.placement),
        status=find_move_obstacle(context, assignment) or _describe_move_progress(context, assignment),
    )


def _join_names(context: ClusterContext, nodes: Collection[int]) -> str:
    return ", ".join(sorted(map(context.name_of, nodes)))


def find_move_obstacle(context: ClusterContext, assignment: StreamAssignment) -> MoveStatus | None:
    """Return what the move in progress waits for, if only the operator can supply it."""
    if assignment.origin is None:
        return None
    if assignment.awaits_replacement(context.list_removed()):
        leaving = _join_names(context, assignment.leaving_peers)
        return MoveStatus(f"waiting for a server that can replace {leaving}", "blocked")
    needed = set(assignment.awaited_peers)
    for peers in (assignment.settled_peers, assignment.peers):
        if not has_quorum(peers, context.is_online):
            needed.update(peer for peer in peers if peer not in context.list_removed())
    offline = [peer for peer in needed if not context.is_online(peer)]
    return MoveStatus(f"waiting for {_join_names(context, offline)} to come online", "quorum") if offline else None


def _describe_move_progress(context: ClusterContext, assignment: StreamAssignment) -> MoveStatus:
    if added := assignment.awaited_peers:
        return MoveStatus(f"waiting for {_join_names(context, added)} to catch up", "catchup")
    return MoveStatus("changing the members of the group", "membership")


def build_meta_info(
    context: ClusterContext, status: RaftStatus, *, nodes: Collection[int], backlog: ApiBacklog
) -> MetaClusterInfo:
    """Describe the meta group. Nodes excluded by a rescue are listed until the operator removes them."""
    absent = set(nodes) - {status.leader, *status.voters, *(other.node for other in status.followers)}
    leader = context.name_of(status.leader) if status.leader else ""
    return MetaClusterInfo(
        name=context.cluster,
        leader=leader,
        peer=leader and peer_id(leader),
        replicas=list_replicas(context, status) + _list_offline(context, absent),
        cluster_size=len(nodes),
        quorum_needed=len(nodes) // 2 + 1,
        pending=backlog.requests + backlog.infos,
        pending_requests=backlog.requests,
        pending_infos=backlog.infos,
        snapshot=context.describe_snapshot(status.last - status.compacted),
    )


def list_replicas(context: ClusterContext, status: RaftStatus) -> list[PeerInfo]:
    """Describe all peers except the leader, sorted by name."""
    followers = {other.node: other for other in status.followers}
    node_ids = {*status.voters, *followers} - {status.leader}
    infos = [
        _build_replica_info(
            context.name_of(node_id),
            followers.get(node_id),
            is_voter=node_id in status.voters,
            is_online=context.is_online(node_id),
        )
        for node_id in node_ids
    ]
    return sorted(infos, key=lambda info: info.name)


def _build_replica_info(name: str, progress: FollowerStatus | None, *, is_voter: bool, is_online: bool) -> PeerInfo:
    """Describe one peer. Only the leader knows its `progress`. A non-voter is reported as pending."""
    if progress is None:
        return PeerInfo(name=name, current=False, offline=not is_online, active=0, peer=peer_id(name))
    return PeerInfo(
        name=name,
        current=progress.current,
        offline=not (is_online and progress.alive),
        active=progress.inactive_ns,
        lag=0 if progress.current else progress.lag,
        peer=peer_id(name),
        pending=not is_voter,
        catchup=build_catch_up(progress),
    )


def build_catch_up(follower: FollowerStatus) -> CatchUp | None:
    """Describe a follower's way from needing a copy to being current, if it is on it."""
    status = follower.catch_up
    return None if status is None else CatchUp(status.phase, status.copies, status.copied_bytes, status.total_bytes)


def format_group_name(kind: str, config: StreamConfig, group: int, *, replicas: int, consumer: str = "") -> str:
    """Format a Raft group name. `kind` is `S` for a stream or `C` for a consumer."""
    return f"{kind}-R{replicas}{_STORAGE_CODES[config.storage]}-{short_hash(f'{group} {consumer}')}"


def format_stream_group_name(config: StreamConfig, group: int) -> str:
    """Format the name of a stream's Raft group."""
    return format_group_name("S", config, group, replicas=config.num_replicas)
