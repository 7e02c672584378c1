"""Answers questions about all consumers of a stream without visiting each."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter

from services.jetstream_node.consumers.filter_tree import FilterTree
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.replica_counts import ReplicaRule
from services.jetstream_node.schema.stream_config import StreamConfig
from services.shared.wire.jetstream_errors import ErrorCode


class ConsumerIndex:
    """The consumers of a stream that this node leads. The names and filters are indexed from their first use on.

    A consumer is pending while its creation or update waits for its commit. It already counts toward limits and
    conflicts. The consumers of mirrors and sources never do.
    """

    __slots__ = ("_configs", "_counted", "_filters", "_names", "_pending")

    def __init__(self) -> None:
        self._configs: dict[str, ConsumerConfig] = {}
        self._pending: dict[str, ConsumerConfig] = {}
        self._counted = Counter[ReplicaRule]()
        self._names: list[str] | None = None
        self._filters: FilterTree | None = None

    def add(self, name: str, config: ConsumerConfig) -> None:
        """Add or replace a consumer."""
        self.remove(name)
        self._configs[name] = config
        self._count(config, name not in self._pending)
        if self._names is not None and not config.direct:
            insort(self._names, name)
        if self._filters is not None:
            self._filters.add(_claimed_filters(config))

    def remove(self, name: str) -> None:
        """Remove a consumer, if it exists."""
        config = self._configs.pop(name, None)
        if config is None:
            return
        self._count(config, -(name not in self._pending))
        if self._names is not None and not config.direct:
            del self._names[bisect_left(self._names, name)]
        if self._filters is not None:
            self._filters.remove(_claimed_filters(config))

    def add_pending(self, name: str, config: ConsumerConfig) -> None:
        """Note the start of a creation or update. There is at most one for each name."""
        self._pending[name] = config
        self._count(config, 1)
        self._count(self._configs.get(name), -1)
        if self._filters is not None:
            self._filters.add(_claimed_filters(config))

    def remove_pending(self, name: str) -> None:
        """Note the end of a creation or update, successful or not."""
        config = self._pending.pop(name)
        self._count(config, -1)
        self._count(self._configs.get(name), 1)
        if self._filters is not None:
            self._filters.remove(_claimed_filters(config))

    @property
    def counted(self) -> int:
        """The number of consumers that count toward `max_consumers`."""
        return self._counted.total()

    def count_with_replicas(self, replicas: int, stream: StreamConfig) -> int:
        """Return how many of the counted consumers have this replica count."""
        return sum(count for rule, count in self._counted.items() if rule.resolve(stream) == replicas)

    def _count(self, config: ConsumerConfig | None, change: int) -> None:
        if config is not None and _is_counted(config):
            self._counted[ReplicaRule.of(config)] += change

    def visible_names(self) -> list[str]:
        """Return the sorted names, omitting the direct consumers of mirrors and sources. Do not modify the list."""
        if self._names is None:
            self._names = sorted(name for name, config in self._configs.items() if not config.direct)
        return self._names

    def check_workqueue_overlap(self, name: str, config: ConsumerConfig) -> None:
        """Reject filters that overlap with another consumer's: each message of a work queue belongs to one."""
        if self._filters is None:
            self._filters = FilterTree()
            for other in (*self._configs.values(), *self._pending.values()):
                self._filters.add(_claimed_filters(other))
        previous = _claimed_filters(self._configs[name]) if name in self._configs else []
        self._filters.remove(previous)
        try:
            if self._filters and not (config.filter_subject or config.filter_subjects):
                raise ApiError(ErrorCode.WORKQUEUE_MULTIPLE_UNFILTERED)
            if self._filters.overlaps(_claimed_filters(config)):
                raise ApiError(ErrorCode.WORKQUEUE_FILTER_NOT_UNIQUE)
        finally:
            self._filters.add(previous)


def _is_counted(config: ConsumerConfig | None) -> bool:
    return config is not None and not (config.direct or config.sourcing)


def _claimed_filters(config: ConsumerConfig) -> list[str]:
    if not _is_counted(config):
        return []
    return [config.filter_subject] if config.filter_subject else config.filter_subjects or [">"]
