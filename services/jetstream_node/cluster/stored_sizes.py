"""What the streams store, so that a move puts no replica on a node that it would fill.

Reservations cover only streams with `max_bytes`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from services.jetstream_node.streams.registry import Stream


class StoredSizes:
    """The last measured size of each stream, and the sum for each node and kind of storage."""

    __slots__ = ("_by_group", "_by_node")

    def __init__(self) -> None:
        self._by_group: dict[int, int] = {}
        self._by_node: Counter[tuple[int, str]] = Counter()

    def update(self, streams: Iterable[Stream], measured: Mapping[int, int]) -> None:
        """Take the sizes of a new measurement, by group. A stream that is not in it keeps its earlier size."""
        earlier, self._by_group, self._by_node = self._by_group, {}, Counter()
        for stream in streams:
            self._by_group[stream.group] = measured.get(stream.group, earlier.get(stream.group, 0))
            self.add_replicas(stream, stream.assignment.hosts)

    def add_replicas(self, stream: Stream, nodes: Iterable[int]) -> None:
        """Count a stream on further nodes, although they may not have copied it yet."""
        for node_id in nodes:
            self._by_node[node_id, stream.config.storage] += self._by_group.get(stream.group, 0)

    def would_overfill(self, stream: Stream, node_id: int, *, capacity: int) -> bool:
        """Return whether a new replica of the stream would take a node above `capacity` bytes."""
        size = 0 if node_id in stream.assignment.hosts else self._by_group.get(stream.group, 0)
        return size > 0 and self._by_node[node_id, stream.config.storage] + size > capacity
