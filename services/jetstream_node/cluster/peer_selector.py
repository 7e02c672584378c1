"""Applies the placement rules to the cluster's current nodes and their load."""

from __future__ import annotations

from collections.abc import Sequence

from services.jetstream_node.cluster.membership import Membership
from services.jetstream_node.meta.placement import Candidate, select_peers
from services.jetstream_node.meta.state_machine import MetaStateMachine
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.streams.registry import Stream
from services.shared.engine.streams import PeerId
from services.shared.wire.jetstream_errors import ErrorCode


class PeerSelector:
    """Chooses the nodes that host a stream."""

    def __init__(self, machine: MetaStateMachine, nodes: Membership, *, standalone: bool, unique_tag: str) -> None:
        self._machine = machine
        self._nodes = nodes
        self._standalone = standalone
        self._unique_tag = unique_tag

    def place(self, config: StreamConfig, *, current_peers: Sequence[int] = (), exclude: int = 0) -> tuple[int, ...]:
        """Select peers for a stream, preferring `current_peers` and skipping `exclude`.

        Raise ApiError if too few qualify.
        """
        if self._standalone:
            return (self._nodes.local.node_id,)
        candidates = [self._build_candidate(node_id) for node_id in self._machine.nodes if node_id != exclude]
        return select_peers(config, candidates, unique_tag=self._unique_tag, current_peers=current_peers)

    def replace_peer(self, stream: Stream, node_id: int) -> tuple[int, ...]:
        """Return the stream's peers with `node_id` replaced. Raise ApiError if there is no replacement."""
        try:
            return self.place(stream.config, current_peers=stream.assignment.peers, exclude=node_id)
        except ApiError:
            raise ApiError(ErrorCode.PEER_REMAP_FAILED) from None

    def has_quorum(self, stream: Stream) -> bool:
        """Return whether a quorum of the stream's peers is online."""
        peers = stream.assignment.peers
        return sum(self._nodes.is_online(node_id) for node_id in peers) > len(peers) // 2

    def _build_candidate(self, node_id: int) -> Candidate:
        node = self._machine.nodes[node_id]
        configs = [
            assignment.config for assignment in self._machine.assignments.values() if node_id in assignment.peers
        ]
        reserved = {"memory": 0, "file": 0}
        for config in configs:
            reserved[config.storage] += max(config.max_bytes, 0)
        return Candidate(
            node_id=node_id,
            name=node.name,
            cluster=self._nodes.local.cluster,
            tags=node.tags,
            is_online=self._nodes.is_online(node_id),
            streams=len(configs),
            memory_bytes=node.memory_bytes - reserved["memory"],
            file_bytes=node.file_bytes - reserved["file"],
        )

    def raft_peer(self, node_id: int) -> PeerId:
        """Return a node's ID and storage epoch, from its announcement if it is online, otherwise from the meta state."""
        online = next(
            (announcement.peer for announcement in self._nodes.online_nodes() if announcement.node_id == node_id), None
        )
        return online or (node_id, self._machine.nodes[node_id].storage_epoch)
