"""Finds the imports that close a cycle. Imports are checked in order, each against those accepted before it.

The search tracks the subjects that can pass through a whole chain; nats-server compares only adjacent imports and
reports false positives. Subject mappings are ignored because they may be weighted. The engine limits any loops they
cause.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final, Generic, NamedTuple, TypeVar

from msgspec import Struct

from natsfleet.shared.config.options.imports_exports import ServiceImport, StreamImport
from natsfleet.shared.subjects.overlap import Overlap, TooComplexError, find_overlaps
from natsfleet.shared.subjects.tokens import has_wildcard
from natsfleet.shared.subjects.transform import find_reference, local_filter, number_wildcards

CHAIN_MAX: Final = 64
"""The longest chain of service imports that is followed towards a possible cycle. The engine forwards through 32."""
CYCLE_STEPS_MAX: Final = 100_000
"""The imports that the search may visit for one account, in addition to `CHAIN_MAX` for each of its own."""
_CYCLE: Final = "import forms a cycle"
_TOO_MANY_CHAINS: Final = "import forms too many chains"

ImportT = TypeVar("ImportT", StreamImport, ServiceImport)


class OwnedImport(Struct, Generic[ImportT], frozen=True):
    """An import and the account that has it. The searches refer to it by its position in the list of all imports."""

    importer: str
    imported: ImportT


class _Direction(NamedTuple):
    importer: str
    exporter: str


class StreamCycles:
    """Stream imports are not transitive, so only two accounts that import from each other can form a cycle."""

    def __init__(self, imports: Sequence[OwnedImport[StreamImport]]) -> None:
        self._errors: dict[int, str] = {}
        self._conflicts = defaultdict[int, list[int]](list)
        """For each import, the groups of imports with which it forms a cycle."""
        self._memberships = defaultdict[int, list[int]](list)
        self._accepted_groups: set[int] = set()
        by_direction = defaultdict[_Direction, list[int]](list)
        for position, each in enumerate(imports):
            by_direction[_Direction(each.importer, each.imported.account)].append(position)
        groups: list[Overlap] = []
        for (importer, exporter), own in by_direction.items():
            try:
                groups += list(_find_mutual(imports, own, by_direction.get(_Direction(exporter, importer), [])))
            except TooComplexError as error:
                self._errors.update(dict.fromkeys(own, str(error)))
        for number, group in enumerate(groups):
            for position in group.left:
                self._conflicts[position].append(number)
            for position in group.right:
                self._memberships[position].append(number)

    def check(self, position: int) -> str | None:
        """Return why the import cannot be added to the accepted ones, if it cannot."""
        if not self._accepted_groups.isdisjoint(self._conflicts.get(position, ())):
            return _CYCLE
        return self._errors.get(position)

    def accept(self, position: int) -> None:
        """Include the import in later checks."""
        self._accepted_groups.update(self._memberships.get(position, ()))


def _find_mutual(imports: Sequence[OwnedImport[StreamImport]], own: list[int], other: list[int]) -> Iterator[Overlap]:
    """Yield groups of imports in opposite directions, of which each takes what the other delivers."""

    def feeding(takers: list[int], givers: list[int]) -> Iterator[Overlap]:
        taken = [imports[position].imported.subject for position in takers]
        for group in find_overlaps(taken, [local_filter(imports[position].imported.to) for position in givers]):
            yield Overlap([takers[index] for index in group.left], [givers[index] for index in group.right])

    for one_way in feeding(own, other):
        yield from (Overlap(back.right, back.left) for back in feeding(one_way.right, one_way.left))


class _Hop(NamedTuple):
    importer: str
    exporter: str
    to: str


class _Request(NamedTuple):
    """The requests on `subject` that leave the import at `position`, after they have passed the `visited` ones."""

    position: int
    subject: str
    visited: frozenset[_Hop]


class ServiceCycles:
    """Service imports are transitive: a request is forwarded again if it matches another import's local subject."""

    def __init__(self, imports: Sequence[OwnedImport[ServiceImport]]) -> None:
        self._imports = imports
        self._successors = _without_dead_ends(_link_adjacent(imports))
        self._accepted: set[int] = set()
        counts = Counter(each.importer for each in imports)
        self._steps_left = {name: CYCLE_STEPS_MAX + CHAIN_MAX * count for name, count in counts.items()}

    def check(self, position: int) -> str | None:
        """Follow every chain that starts at the import, and return an error if one loops."""
        if not self._successors[position]:
            return None
        start = self._imports[position]
        pending = [_Request(position, start.imported.subject, frozenset({_hop(start)}))]
        while pending:
            request = pending.pop()
            for following in self._find_following(request.position):
                self._steps_left[start.importer] -= 1
                if self._steps_left[start.importer] < 0:
                    return _TOO_MANY_CHAINS
                if following != position and following not in self._accepted:
                    continue
                owned = self._imports[following]
                matched = intersection(local_filter(owned.imported.to), request.subject)
                if matched is None:
                    continue
                if _hop(owned) in request.visited:
                    return _CYCLE
                if len(request.visited) >= CHAIN_MAX:
                    return _TOO_MANY_CHAINS
                subject = _map_to_exporter(owned.imported, matched)
                pending.append(_Request(following, subject, request.visited | {_hop(owned)}))
        return None

    def accept(self, position: int) -> None:
        """Include the import in later checks."""
        self._accepted.add(position)

    def _find_following(self, position: int) -> Iterator[int]:
        for group in self._successors[position]:
            yield from self._successors[group]


def _hop(owned: OwnedImport[ServiceImport]) -> _Hop:
    return _Hop(owned.importer, owned.imported.account, owned.imported.to)


def _link_adjacent(imports: Sequence[OwnedImport[ServiceImport]]) -> list[list[int]]:
    """Return the successors in a graph that leads from each import to those that may forward its requests.

    The first nodes are the imports. Each path passes a further node between two of them, which stands for a group of
    overlapping subjects, so that m imports that lead to the same n need only m + n edges.
    """
    arriving, leaving = defaultdict[str, list[int]](list), defaultdict[str, list[int]](list)
    for position, each in enumerate(imports):
        arriving[each.imported.account].append(position)
        leaving[each.importer].append(position)
    successors: list[list[int]] = [[] for _ in imports]
    for account, before in arriving.items():
        after = leaving[account]
        subjects = [imports[position].imported.subject for position in before]
        try:
            groups = list(find_overlaps(subjects, [local_filter(imports[position].imported.to) for position in after]))
        except TooComplexError:
            groups = [Overlap(list(range(len(before))), list(range(len(after))))]
        for group in groups:
            for index in group.left:
                successors[before[index]].append(len(successors))
            successors.append([after[index] for index in group.right])
    return successors


def _without_dead_ends(successors: list[list[int]]) -> list[list[int]]:
    """Return the graph without the edges from which no cycle can be reached. Usually none is left."""
    predecessors: list[list[int]] = [[] for _ in successors]
    for node, targets in enumerate(successors):
        for target in targets:
            predecessors[target].append(node)
    open_edges = list(map(len, successors))
    dead = [node for node, count in enumerate(open_edges) if not count]
    while dead:
        for node in predecessors[dead.pop()]:
            open_edges[node] -= 1
            if not open_edges[node]:
                dead.append(node)
    return [[target for target in targets if open_edges[target]] for targets in successors]


def _map_to_exporter(imported: ServiceImport, matched: str) -> str:
    """Map `matched`, a subset of the import's local subject, to the exporting account's subject."""
    if not has_wildcard(imported.subject):
        return imported.subject
    local, tokens = number_wildcards(imported.to).split("."), matched.split(".")
    values: dict[int, str] = {}
    for index, token in enumerate(local):
        if (reference := find_reference(token)) is not None:
            values[reference] = tokens[index] if index < len(tokens) else "*"
    mapped, number = list[str](), 0
    for token in imported.subject.split("."):
        if token == "*":
            number += 1
            mapped.append(values.get(number, "*"))
        elif token == ">":
            mapped.extend(tokens[len(local) - 1 :])
        else:
            mapped.append(token)
    return ".".join(mapped)


def intersection(one: str, other: str) -> str | None:
    """Return the filter for subjects that match both filters, or None if they are disjoint."""
    tokens: list[str] = []
    left, right = one.split("."), other.split(".")
    for index, (a, b) in enumerate(zip_longest(left, right)):
        if a is None or b is None:
            return None
        if a == ">":
            return ".".join([*tokens, *right[index:]])
        if b == ">":
            return ".".join([*tokens, *left[index:]])
        if a != b and "*" not in (a, b):
            return None
        tokens.append(b if a == "*" else a)
    return ".".join(tokens)
