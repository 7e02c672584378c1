"""Builds the `cluster` object of stream, consumer and monitoring responses."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from msgspec import Struct

from services.jetstream_node.cluster.roster import peer_id
from services.jetstream_node.meta.state_machine import StreamAssignment
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.encoding import to_json
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.schema.stream_config import Placement, StreamConfig
from services.jetstream_node.storage.queries import FollowerProgress, RaftStatus
from services.jetstream_node.streams.subjects import short_hash
from services.shared.wire.times import ZERO_TIME, rfc3339

_STORAGE_CODES: Final = {"file": "F", "memory": "M"}


class ClusterContext(Struct, frozen=True, kw_only=True):
    """Values shared by all `cluster` objects. `name_of` and `cluster_of` take a node ID."""

    cluster: str
    system_account: str
    name_of: Callable[[int], str]
    cluster_of: Callable[[int], str] = lambda node_id: ""

    def locate(self, peers: Sequence[int]) -> str:
        """Return the cluster of the first of these nodes that is known, or else this node's."""
        return next(filter(None, map(self.cluster_of, peers)), self.cluster)


def build_cluster_info(context: ClusterContext, status: RaftStatus, *, group_name: str, since_ns: int) -> JsonObject:
    """Describe a replicated stream or consumer.

    `status` is the leader's Raft status, `since_ns` the time of its election.
    """
    info: JsonObject = {"name": context.locate([status.leader]), "raft_group": group_name}
    if status.leader:
        info["leader"] = context.name_of(status.leader)
        info["leader_since"] = rfc3339(since_ns)
    info |= {"system_account": True, "traffic_account": context.system_account}
    return info | {"replicas": list_replicas(context, status)}


def build_single_replica_info(context: ClusterContext, leader: int) -> JsonObject:
    """Describe a stream or consumer that has one replica."""
    return {"name": context.locate([leader]), "leader": context.name_of(leader)}


def build_offline_info(context: ClusterContext, peers: Sequence[int]) -> JsonObject:
    """Describe a stream whose peers are all offline."""
    names = sorted(context.name_of(node_id) for node_id in peers)
    offline = {"current": False, "offline": True, "active": 0}
    return {
        "name": context.locate(peers),
        "replicas": [{"name": name, **offline, "peer": peer_id(name)} for name in names],
    }


def build_move_info(context: ClusterContext, assignment: StreamAssignment) -> JsonObject:
    """Return the `desired` field with the target and origin of a move, or an empty dict if the stream is not moving."""
    if assignment.origin is None:
        return {}
    names = sorted(context.name_of(node_id) for node_id in assignment.peers)
    before = assignment.origin.config
    placement = {"placement": to_json(before.placement)} if before.placement != Placement() else {}
    return {
        "desired": {
            "created": assignment.origin.started or ZERO_TIME,
            "name": context.locate(assignment.peers),
            "replicas": [{"name": name, "peer": peer_id(name)} for name in names],
            "origin": {"replicas": before.num_replicas, **placement},
            "status": {"description": "changing the members of the group", "type": "membership"},
        }
    }


def build_meta_info(context: ClusterContext, status: RaftStatus, *, nodes: Collection[int]) -> JsonObject:
    """Describe the meta group. Nodes excluded by a rescue are listed until the operator removes them."""
    size = len(nodes)
    absent = set(nodes) - {status.leader, *status.voters, *(other.node for other in status.followers)}
    leader = {"leader": context.name_of(status.leader), "peer": peer_id(context.name_of(status.leader))}
    return {
        "name": context.cluster,
        **(leader if status.leader else {}),
        "replicas": list_replicas(context, status) + build_offline_info(context, list(absent))["replicas"],
        "cluster_size": size,
        "quorum_needed": size // 2 + 1,
        "pending": 0,
        "pending_requests": 0,
        "pending_infos": 0,
        "snapshot": {
            "pending_entries": max(status.commit - status.applied, 0),
            "pending_size": 0,
            "last_time": ZERO_TIME,
        },
    }


def list_replicas(context: ClusterContext, status: RaftStatus) -> list[JsonObject]:
    """Describe all peers except the leader, sorted by name."""
    followers = {other.node: other for other in status.followers}
    node_ids = {*status.voters, *followers} - {status.leader}
    infos = [
        _build_replica_info(context.name_of(node_id), followers.get(node_id), is_voter=node_id in status.voters)
        for node_id in node_ids
    ]
    return sorted(infos, key=lambda info: str(info["name"]))


def _build_replica_info(name: str, progress: FollowerProgress | None, *, is_voter: bool) -> JsonObject:
    """Describe one peer. Only the leader knows its `progress`. A non-voter is reported as pending."""
    if progress is None:
        return {"name": name, "current": False, "active": 0, "peer": peer_id(name)}
    info: JsonObject = {"name": name, "current": progress.current}
    if not progress.alive:
        info["offline"] = True
    info["active"] = progress.inactive_ns
    if progress.lag and not progress.current:
        info["lag"] = progress.lag
    return info | {"peer": peer_id(name)} | ({} if is_voter else {"pending": True})


def format_group_name(kind: str, config: StreamConfig, group: int, *, replicas: int, consumer: str = "") -> str:
    """Format a Raft group name. `kind` is `S` for a stream or `C` for a consumer."""
    return f"{kind}-R{replicas}{_STORAGE_CODES[config.storage]}-{short_hash(f'{group} {consumer}')}"


def format_stream_group_name(config: StreamConfig, group: int) -> str:
    """Format the name of a stream's Raft group."""
    return format_group_name("S", config, group, replicas=config.num_replicas)


def count_consumer_replicas(config: ConsumerConfig, stream: StreamConfig) -> int:
    """Return the replica count that the API reports for a consumer."""
    inherits_replicas = config.durable_name or stream.retention != "limits"
    return config.num_replicas or (stream.num_replicas if inherits_replicas else 1)
