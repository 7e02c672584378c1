"""Describes a replicated group for the `RAFTZ` response."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.cluster.info import ClusterContext
from natsfleet.jetstream_node.cluster.roster import peer_id
from natsfleet.shared.engine.operations import RaftStatus
from natsfleet.shared.wire.times import format_go_duration, rfc3339

META_NAME: Final = "_meta_"


class LogInfo(Struct, frozen=True, kw_only=True):
    messages: int
    first_seq: int
    last_seq: int


class RaftPeer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Only the leader knows a peer's progress."""

    name: str
    known: bool
    last_replicated_index: int | None = None
    last_seen: str = ""


class GroupInfo(Struct, frozen=True, kw_only=True, omit_defaults=True):
    id: str
    state: str
    size: int
    quorum_needed: int
    committed: int
    applied: int
    leader: str = ""
    leader_since: str = ""
    ever_had_leader: bool
    term: int
    voted_for: str = ""
    pterm: int
    pindex: int
    system_account: bool
    traffic_account: str
    wal: LogInfo
    peers: dict[str, RaftPeer]


def describe_group(context: ClusterContext, status: RaftStatus, *, since_ns: int, local_id: int) -> GroupInfo:
    """Describe this node's replica of a group, whose leader last changed at `since_ns`."""

    def peer(node_id: int) -> str:
        return peer_id(context.name_of(node_id)) if node_id else ""

    is_leader = status.leader == local_id
    return GroupInfo(
        id=peer(local_id),
        state="LEADER" if is_leader else "FOLLOWER",
        size=len(status.voters),
        quorum_needed=len(status.voters) // 2 + 1,
        committed=status.commit,
        applied=status.applied,
        leader=peer(status.leader),
        leader_since=rfc3339(since_ns) if is_leader else "",
        ever_had_leader=status.term > 0,
        term=status.term,
        voted_for=peer(status.vote),
        pterm=status.last_term,
        pindex=status.last,
        system_account=True,
        traffic_account=context.system_account,
        wal=LogInfo(messages=status.last - status.compacted, first_seq=status.compacted + 1, last_seq=status.last),
        peers={peer(each): _describe_peer(context, each, status) for each in sorted(status.voters) if each != local_id},
    )


def _describe_peer(context: ClusterContext, node_id: int, status: RaftStatus) -> RaftPeer:
    progress = next((other for other in status.followers if other.node == node_id), None)
    return RaftPeer(
        name=context.name_of(node_id),
        known=True,
        last_replicated_index=status.last - progress.lag if progress else None,
        last_seen=format_go_duration(progress.inactive_ns) if progress else "",
    )
