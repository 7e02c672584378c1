"""The filter subjects of a work queue's consumers, kept in a tree so that a new consumer is not compared with each."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from services.jetstream_node.consumers.filters import END, GROUP_STEPS, Group, WorkLimit, split_by_token, tokenize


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
