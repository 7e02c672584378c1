"""Detects cycles of mirrors and sources within an account.

Streams may source each other if their filters keep a message from returning, as when each takes only the subjects that
are published to the other.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from graphlib import CycleError, TopologicalSorter
from itertools import product
from typing import Final

from msgspec import Struct

from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource, SubjectTransformConfig
from natsfleet.jetstream_node.streams.sources import list_sources
from natsfleet.jetstream_node.streams.subject_index import find_overlaps
from natsfleet.shared.subjects.tokens import covers, overlap
from natsfleet.shared.subjects.transform import local_filter

_FLOWS_MAX: Final = 10_000
"""Bounds the search, with two more for each filter. Streams that source each other in more ways count as a cycle."""
_STEPS_MAX: Final = 200_000
"""Bounds the filters and transforms that the search applies, in the same way."""
_STEPS_PER_FILTER: Final = 8
_SPLITS_TOKEN: Final = re.compile(r"(?i)\{\{\s*(split|slice).*")


class _Edge(Struct, frozen=True):
    """One mirror or source of the stream `destination`."""

    destination: StreamConfig
    source: StreamSource


class _Filter(Struct, frozen=True):
    """The filter or one transform of an edge."""

    destination: StreamConfig
    transform: SubjectTransformConfig

    @property
    def subjects(self) -> str:
        return self.transform.src or ">"


class _Flow(Struct, frozen=True):
    """The messages in `stream` that match `subjects`."""

    stream: str
    subjects: str


def has_cycle(config: StreamConfig, find_config: Callable[[str], StreamConfig | None]) -> bool:
    """Return whether the stream would be part of a cycle. `find_config` looks up the other streams by name."""
    if not list_sources(config):
        return False
    edges = _collect_upstream(config, find_config)
    return _takes_own_messages(edges[config.name]) or _circulates(config.name, edges)


def _collect_upstream(
    config: StreamConfig, find_config: Callable[[str], StreamConfig | None]
) -> dict[str, list[_Edge]]:
    """Return the edges that lead to the stream, directly or not, by the name of their origin."""
    edges = defaultdict[str, list[_Edge]](list, {config.name: []})
    pending = [config]
    while pending:
        destination = pending.pop()
        for source in list_sources(destination):
            if source.external.api:
                continue
            if source.name not in edges and (origin := find_config(source.name)):
                pending.append(origin)
            edges[source.name].append(_Edge(destination, source))
    return edges


def _takes_own_messages(closing: list[_Edge]) -> bool:
    """Each edge that closes a ring needs a `filter_subject` that excludes its own stream's subjects."""
    if any(edge.destination.mirror is not None or not edge.source.filter_subject for edge in closing):
        return True
    configs, filters = {edge.destination.name: edge.destination for edge in closing}, defaultdict[str, list[str]](list)
    for edge in closing:
        filters[edge.destination.name].append(edge.source.filter_subject)
    return any(any(find_overlaps(wanted, configs[name].subjects)) for name, wanted in filters.items())


def _circulates(stream: str, edges: Mapping[str, list[_Edge]]) -> bool:
    """Return whether a subject passes the filters and transforms of a ring any number of times."""
    filters = {origin: list(_list_filters(leaving)) for origin, leaving in edges.items()}
    graph: dict[_Flow, set[_Flow]] = {}
    pending = {_Flow(stream, ">")}
    count = sum(map(len, filters.values()))
    flows_max, steps_left = _FLOWS_MAX + 2 * count, _STEPS_MAX + _STEPS_PER_FILTER * count
    while pending:
        arrived = defaultdict[str, list[_Flow]](list)
        for flow in pending:
            graph[flow] = set()
            arrived[flow.stream].append(flow)
        for origin, flows in arrived.items():
            wanted = filters.get(origin, [])
            steps_left -= len(wanted)
            for group in find_overlaps([flow.subjects for flow in flows], [each.subjects for each in wanted]):
                steps_left -= len(group.left) * len(group.right)
                if steps_left < 0:
                    return True
                for flow, taken in product((flows[at] for at in group.left), (wanted[at] for at in group.right)):
                    graph[flow].update(_follow(flow.subjects, taken))
        pending = {successor for flow in pending for successor in graph[flow] if successor not in graph}
        if pending and (len(graph) >= flows_max or steps_left < 0):
            return True
    try:
        TopologicalSorter(graph).prepare()
    except CycleError:
        return True
    return False


def _list_filters(edges: list[_Edge]) -> Iterator[_Filter]:
    for edge in edges:
        for transform in edge.source.subject_transforms or [SubjectTransformConfig(src=edge.source.filter_subject)]:
            yield _Filter(edge.destination, transform)


def _follow(subjects: str, taken: _Filter) -> Iterator[_Flow]:
    """Yield flows that cover the subjects under which the destination stores messages on `subjects`."""
    name, own = taken.destination.name, taken.destination.subject_transform
    for mapped in _map(subjects, taken.transform):
        if own is not None:
            yield from (_Flow(name, stored) for stored in _map(mapped, own))
        if own is None or not covers(own.src or ">", mapped):
            yield _Flow(name, mapped)


def _map(subjects: str, transform: SubjectTransformConfig) -> Iterator[str]:
    wanted = transform.src or ">"
    if not overlap(subjects, wanted):
        return
    if transform.dest in ("", wanted):
        yield _intersect(subjects, wanted)
    else:
        yield local_filter(_SPLITS_TOKEN.sub(">", transform.dest))


def _intersect(one: str, other: str) -> str:
    """Return the filter for the subjects that match two overlapping filters."""
    left, right, common = one.split("."), other.split("."), list[str]()
    for index, (mine, theirs) in enumerate(zip(left, right, strict=False)):
        if ">" in (mine, theirs):
            return ".".join(common + (right if mine == ">" else left)[index:])
        common.append(theirs if mine == "*" else mine)
    return ".".join(common)
