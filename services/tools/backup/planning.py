"""The decisions of a backup that need no I/O: the order of streams, and which chunks are written again."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from graphlib import CycleError, TopologicalSorter
from itertools import groupby
from typing import Final

from natsfleet.shared.wire.jetstream_values import TARGET_KEY
from natsfleet.tools.backup.manifest import Chunk, StreamBackup, StreamKey

USED_SHARE_MIN: Final = 0.25
SMALL_CHUNK_BYTES: Final = 256 << 10
SMALL_CHUNKS_MAX: Final = 32


def find_origins(streams: Sequence[StreamBackup]) -> dict[StreamKey, set[StreamKey]]:
    """Return the streams that each one mirrors or sources. An external origin may be any stream of that name."""
    by_name = defaultdict[str, set[StreamKey]](set)
    for stream in streams:
        by_name[stream.name].add(stream.key)
    return {
        stream.key: {
            key
            for source in filter(None, [stream.config.get("mirror"), *(stream.config.get("sources") or ())])
            for key in by_name[source["name"]]
            if key != stream.key and (source.get("external") or key.account == stream.account)
        }
        for stream in streams
    }


def list_dead_letter_targets(stream: StreamBackup) -> set[StreamKey]:
    names = {(each.config.get("metadata") or {}).get(TARGET_KEY) for each in stream.consumers.values()}
    names.update(letter.target for letter in stream.dead_letters)
    return {StreamKey(stream.account, name) for name in names if name}


def find_feeders(streams: Sequence[StreamBackup]) -> dict[StreamKey, set[StreamKey]]:
    """Return the streams that each one takes messages from: its origins, and those that send it dead letters."""
    feeders = find_origins(streams)
    for stream in streams:
        for target in list_dead_letter_targets(stream) & feeders.keys():
            feeders[target].add(stream.key)
    return feeders


def order_streams(streams: Sequence[StreamBackup]) -> list[list[StreamKey]]:
    """Group the streams so that each comes after those that it takes messages from. A cycle is cut anywhere.

    A message that moves on between the ends of two copies is then in both, and never in neither.
    """
    earlier = find_feeders(streams)
    while True:
        try:
            (sorter := TopologicalSorter(earlier)).prepare()
            break
        except CycleError as error:
            earlier[error.args[1][1]].remove(error.args[1][0])
    groups = []
    while ready := sorter.get_ready():
        groups.append(sorted(ready))
        sorter.done(*ready)
    return groups


def find_rewrites(chunks: Iterable[Chunk], count: Callable[[int, int], int]) -> list[list[Chunk]]:
    """Return the series of chunks that are mostly deleted, or many and small. `count` counts a range's messages."""

    def used_bytes(chunk: Chunk) -> float:
        return chunk.plain_bytes * count(chunk.first, chunk.last) / chunk.messages

    def is_sparse(series: Sequence[Chunk]) -> bool:
        return sum(map(used_bytes, series)) < USED_SHARE_MIN * sum(chunk.plain_bytes for chunk in series)

    groups = groupby(chunks, key=lambda chunk: used_bytes(chunk) < SMALL_CHUNK_BYTES or is_sparse([chunk]))
    candidates = [list(series) for is_candidate, series in groups if is_candidate]
    return [series for series in candidates if len(series) >= SMALL_CHUNKS_MAX or is_sparse(series)]
