"""The rates of publishes and of cold replays with one replica, with and without a tier.

Each round publishes a new part of every stream, and each replay reads a part once, so no cache has it.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from bench.comparison.rounds import RoundFailedError
from bench.jetstream import disk
from bench.kit import process_table
from bench.kit.markdown import format_columns
from bench.tiers.nodes import FAR, GIB, MIB, NEAR, Site, sum_metrics
from bench.tiers.stream import UNUPLOADED_BYTES_MAX, NumberedStream


class Round(NamedTuple):
    """The CPU times include the uploads that follow a round of publishes."""

    seconds: float
    node_cpu_s: float
    store_cpu_s: float


@dataclass(slots=True)
class Column:
    """The rounds of one stream."""

    title: str
    stream: NumberedStream
    publishes: list[Round] = field(default_factory=list)
    replays: list[Round] = field(default_factory=list)


def measure_rates(site: Site, *, part_bytes: int, message_bytes: int, rounds: int) -> str:
    """Return the table. Its ratios are to a node that has no tiers in its configuration."""
    messages = part_bytes // message_bytes
    with site.deploy(replicas=1, has_tiers=False) as plain, site.deploy(replicas=1) as tiered:
        create = partial(NumberedStream, message_bytes=message_bytes)
        columns = [
            Column("Node without tiers", create(plain, "PLAIN")),
            Column("Stream without a tier", create(tiered, "LOCAL")),
            Column("Tier", create(tiered, "NEAR", tier=NEAR)),
            Column(f"Tier, {site.delay_ms:g} ms away", create(tiered, "FAR", tier=FAR)),
        ]
        for column in columns:
            _publish(column.stream, UNUPLOADED_BYTES_MAX // message_bytes)  # A warm-up.
        for _ in range(rounds):
            for column in columns:
                column.publishes.append(_measure(site, column.stream, partial(_publish, column.stream, messages)))
        last_seq = columns[0].stream.last_seq
        for column in columns:
            _publish(column.stream, UNUPLOADED_BYTES_MAX // message_bytes)  # It takes the place of the local rest.
        # The newest part goes first, so that the read-ahead of one round does not serve the next.
        for part in range(1, rounds + 1):
            for column in columns:
                first = last_seq - part * messages + 1
                column.replays.append(_replay_cold(site, column.stream, first=first, messages=messages))
    return _format_table(columns, part_bytes=part_bytes)


def _publish(stream: NumberedStream, messages: int) -> float:
    seconds = stream.append(messages)
    stream.wait_until_tiered()
    return seconds


def _replay_cold(site: Site, stream: NumberedStream, *, first: int, messages: int) -> Round:
    """The object store's files leave the page cache too."""
    disk.evict(stream.deployment.store)
    disk.evict(site.s3.folder)
    before = _count_cold_bytes(stream)
    result = _measure(site, stream, partial(stream.replay, first=first, messages=messages))
    if _count_cold_bytes(stream) == before:
        raise RoundFailedError(f"the replay of {stream.name} was not cold; is the temporary directory on a disk?")
    return result


def _count_cold_bytes(stream: NumberedStream) -> float:
    if stream.tier:
        return sum_metrics(stream.deployment, tier=stream.tier)["downloaded_bytes_total"]
    return process_table.disk_read_bytes(stream.deployment.processes())


def _measure(site: Site, stream: NumberedStream, load: Callable[[], float]) -> Round:
    deployment = stream.deployment
    deployment.settle()
    pids = deployment.processes()
    node_before_s = process_table.cpu_seconds(pids)
    store_before_s = process_table.cpu_seconds([site.s3.pid])
    seconds = load()
    return Round(
        seconds=seconds,
        node_cpu_s=process_table.cpu_seconds(pids) - node_before_s,
        store_cpu_s=process_table.cpu_seconds([site.s3.pid]) - store_before_s,
    )


def _format_table(columns: Sequence[Column], *, part_bytes: int) -> str:
    base = columns[0]
    cells = {}
    for column in columns:
        publishes = _format_cells("Publish", column.publishes, base.publishes, part_bytes=part_bytes)
        replays = _format_cells("Cold replay", column.replays, base.replays, part_bytes=part_bytes)
        cells[column.title] = publishes | replays
    return format_columns("Figure", cells)


def _format_cells(load: str, rounds: Sequence[Round], base: Sequence[Round], *, part_bytes: int) -> dict[str, str]:
    seconds = statistics.median(each.seconds for each in rounds)
    base_seconds = statistics.median(each.seconds for each in base)
    node_cpu_s = statistics.median(each.node_cpu_s for each in rounds)
    store_cpu_s = statistics.median(each.store_cpu_s for each in rounds)
    return {
        load: f"{part_bytes / MIB / seconds:.0f} MiB/s ({base_seconds / seconds:.2f}x)",
        f"{load}, the node's CPU per GiB": f"{node_cpu_s * GIB / part_bytes:.1f} s",
        f"{load}, SeaweedFS's CPU per GiB": f"{store_cpu_s * GIB / part_bytes:.1f} s",
    }
