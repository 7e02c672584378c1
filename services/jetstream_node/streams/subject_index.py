"""Finds the streams whose subjects overlap with given ones, without a scan of all streams."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.schema.errors import invalid_stream
from natsfleet.shared.subjects import overlap
from natsfleet.shared.subjects.overlap import Overlap, Pair, TooComplexError

TOKENS_MAX: Final = 8
"""A longer subject counts as these tokens followed by `>`."""
_STEPS_PER_SUBJECT: Final = 32


def find_overlaps(left: Sequence[str], right: Sequence[str], *, covering: bool = False) -> Iterator[Overlap]:
    """Like `overlap.find_overlaps`, but raise ApiError."""
    try:
        yield from overlap.find_overlaps(left, right, covering=covering)
    except TooComplexError as error:
        raise invalid_stream(str(error)) from None


def find_first_pair(subjects: Sequence[str], *, covering: bool = False) -> Pair | None:
    """Like `overlap.find_first_pair`, but raise ApiError."""
    try:
        return overlap.find_first_pair(subjects, covering=covering)
    except TooComplexError as error:
        raise invalid_stream(str(error)) from None


class _Node(Struct, eq=False, gc=False):
    children: dict[str, _Node] = {}
    streams: dict[str, None] = {}
    """The streams that have a subject which ends here."""


def _tokenize(subject: str) -> tuple[str, ...]:
    tokens = subject.split(".", TOKENS_MAX)
    return (*tokens[:TOKENS_MAX], ">") if len(tokens) > TOKENS_MAX else tuple(tokens)


class SubjectIndex:
    """A trie of subject tokens."""

    def __init__(self) -> None:
        self._root = _Node()
        self._nodes = 1

    def add(self, stream: str, subjects: Iterable[str]) -> None:
        """Index a stream's subjects."""
        for tokens in set(map(_tokenize, subjects)):
            node = self._root
            for token in tokens:
                if token not in node.children:
                    node.children[token] = _Node()
                    self._nodes += 1
                node = node.children[token]
            node.streams[stream] = None

    def remove(self, stream: str, subjects: Iterable[str]) -> None:
        """Remove a stream that was added with these subjects."""
        for tokens in set(map(_tokenize, subjects)):
            path = [self._root]
            for token in tokens:
                path.append(path[-1].children[token])
            del path[-1].streams[stream]
            while len(path) > 1 and not path[-1].streams and not path[-1].children:
                path.pop()
                del path[-1].children[tokens[len(path) - 1]]
                self._nodes -= 1

    def candidates(self, subjects: Iterable[str]) -> set[str]:
        """Return the names of the streams that may overlap with any of these subjects.

        The result is exact for one subject of at most `TOKENS_MAX` tokens. The work is linear in the subjects plus the
        index: if wildcards make it exceed that, all streams are returned.
        """
        queries = set(map(_tokenize, subjects))
        budget, found = 2 * self._nodes + _STEPS_PER_SUBJECT * len(queries), set[_Node]()
        for tokens in queries:
            budget -= _match(self._root, tokens, found)
            if budget < 0:
                _collect([self._root], found)
                break
        return {stream for node in found for stream in node.streams}


def _match(root: _Node, tokens: tuple[str, ...], found: set[_Node]) -> int:
    """Add the nodes whose subject overlaps with `tokens` to `found`. Return the number of nodes visited."""
    level, steps = [root], 0
    for token in tokens:
        steps += len(level)
        if token == ">":
            return steps + _collect(level, found)
        found.update(node.children[">"] for node in level if ">" in node.children)
        if token == "*":
            level = [child for node in level for child in node.children.values()]
        else:
            level = [node.children[key] for node in level for key in (token, "*") if key in node.children]
        if not level:
            break
    found.update(level)
    return steps + len(level)


def _collect(parents: list[_Node], found: set[_Node]) -> int:
    """Add all descendants of `parents` to `found` and return their number."""
    count = 0
    while parents:
        parents = [child for node in parents for child in node.children.values()]
        found.update(parents)
        count += len(parents)
    return count
