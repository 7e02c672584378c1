"""What is assigned to each node, kept up to date for placement."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from services.jetstream_node.schema.stream_config import StreamConfig
from services.shared.backup.plans import NodeLoad


def record_stream(load: NodeLoad, config: StreamConfig, sign: int) -> None:
    """Add a stream if `sign` is 1, and subtract it if `sign` is -1."""
    load.streams += sign
    load.ha_assets += sign * (config.num_replicas > 1)
    if config.storage == "memory":
        load.memory_bytes += sign * max(config.max_bytes, 0)
    else:
        load.file_bytes += sign * max(config.max_bytes, 0)


class NodeLoads:
    """The load of each node."""

    __slots__ = ("_by_node",)

    def __init__(self) -> None:
        self._by_node: defaultdict[int, NodeLoad] = defaultdict(NodeLoad)

    def record(self, config: StreamConfig, peers: Iterable[int], sign: int) -> None:
        """Add a stream to its `peers` if `sign` is 1, and subtract it if `sign` is -1."""
        for node_id in peers:
            record_stream(self._by_node[node_id], config, sign)

    def get(self, node_id: int) -> NodeLoad:
        return self._by_node[node_id]

    def set(self, node_id: int, load: NodeLoad) -> None:
        self._by_node[node_id] = load

    def total_with(self, other: NodeLoads, node_id: int) -> NodeLoad:
        """Return the sum of a node's load here and in `other`."""
        one, two = self._by_node[node_id], other._by_node[node_id]
        return NodeLoad(
            one.streams + two.streams,
            one.ha_assets + two.ha_assets,
            one.memory_bytes + two.memory_bytes,
            one.file_bytes + two.file_bytes,
        )
