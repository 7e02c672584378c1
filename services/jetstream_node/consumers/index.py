"""Answers questions about all consumers of a stream without visiting each."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator

from msgspec import Struct

from natsfleet.jetstream_node.consumers.filters import (
    END,
    GROUP_STEPS,
    Group,
    WorkLimit,
    get_filters,
    split_by_token,
    tokenize,
)
from natsfleet.jetstream_node.schema.config import ConsumerConfig, ReplicaRule, StreamConfig, StreamConsumerLimits
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.jetstream_errors import ErrorCode


class _Node:
    """`count` is the number of filters that lead through the node, and at the root the number of all tokens."""

    __slots__ = ("children", "count")

    def __init__(self) -> None:
        self.children: dict[str, _Node] = {}
        self.count = 0


class FilterTree:
    """A multiset of valid filters."""

    __slots__ = ("_root",)

    def __init__(self) -> None:
        self._root = _Node()

    def __bool__(self) -> bool:
        return bool(self._root.children)

    def add(self, filters: Iterable[str]) -> None:
        """Add filters."""
        for tokens in tokenize(filters):
            node = self._root
            for token in tokens:
                node = node.children.get(token) or node.children.setdefault(token, _Node())
                node.count += 1
            self._root.count += len(tokens)

    def remove(self, filters: Iterable[str]) -> None:
        """Remove filters that were added."""
        for tokens in tokenize(filters):
            node = self._root
            node.count -= len(tokens)
            for token in tokens:
                parent, node = node, node.children[token]
                node.count -= 1
                if not node.count:
                    del parent.children[token]

    def overlaps(self, filters: Iterable[str]) -> bool:
        """Return whether a subject matches both one of `filters` and one in the tree."""
        everything = tokenize(filters)
        limit = WorkLimit(sum(map(len, everything)) + self._root.count)
        stack = [(everything, [self._root], 0)]
        while stack:
            group, nodes, depth = stack.pop()
            limit.spend(GROUP_STEPS + len(group) + len(nodes))
            by_token = split_by_token(group, depth)
            if by_token.pop(END, None) and any(END in node.children for node in nodes):
                return True
            if by_token and any(">" in node.children for node in nodes):
                return True
            if ">" in by_token and any(len(node.children) > (END in node.children) for node in nodes):
                return True
            stack += ((rest, children, depth + 1) for rest, children in _descend(by_token, nodes, limit) if children)
        return False


def _descend(by_token: dict[str, Group], nodes: list[_Node], limit: WorkLimit) -> Iterator[tuple[Group, list[_Node]]]:
    """Pair the filters with the child nodes whose token can match theirs."""
    if wild := by_token.pop("*", None):
        yield wild, [child for node in nodes for token, child in node.children.items() if token != END]
    if not by_token:
        return
    literal = [tokens for group in by_token.values() for tokens in group]
    yield literal, [node.children["*"] for node in nodes if "*" in node.children]
    matching: dict[str, list[_Node]] = {}
    for node in nodes:
        fewer, more = (by_token, node.children) if len(by_token) < len(node.children) else (node.children, by_token)
        limit.spend(len(fewer))
        for token in fewer:
            if token in more:
                matching.setdefault(token, []).append(node.children[token])
    yield from ((by_token[token], children) for token, children in matching.items())


class ComingLimits(Struct, frozen=True):
    """The meta leader has checked the consumers against these limits, and is about to commit them."""

    limits: StreamConsumerLimits
    version: int
    """The version of the stream's assignment before that commit."""
    deadline_s: float
    """After this time, the update has most likely failed."""


class ConsumerIndex(Struct, eq=False, gc=False):
    """The consumers of a stream that this node leads. The names and filters are indexed from their first use on.

    A consumer is pending while its creation or update waits for its commit. It already counts toward limits and
    conflicts. The consumers of mirrors and sources never do.
    """

    coming_limits: ComingLimits | None = None
    _configs: dict[str, ConsumerConfig] = {}
    _pending: dict[str, ConsumerConfig] = {}
    _counted: dict[ReplicaRule, int] = {}
    _names: list[str] | None = None
    _filters: FilterTree | None = None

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

    def find_exceeding(self, limits: StreamConsumerLimits) -> dict[str, ConsumerConfig]:
        """Return the existing and pending consumers that are above these limits."""
        consumers = (*self._configs.items(), *self._pending.items())
        return {name: config for name, config in consumers if limits.are_exceeded_by(config)}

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
        return sum(self._counted.values())

    def count_with_replicas(self, replicas: int, stream: StreamConfig) -> int:
        """Return how many of the counted consumers have this replica count."""
        return sum(count for rule, count in self._counted.items() if rule.resolve(stream) == replicas)

    def _count(self, config: ConsumerConfig | None, change: int) -> None:
        if config is not None and _is_counted(config):
            rule = ReplicaRule.of(config)
            self._counted[rule] = self._counted.get(rule, 0) + change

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
    return get_filters(config) or [">"]
