"""Formats the noisy-neighbour benchmark's table. This module does no I/O."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from bench.kit import markdown
from bench.noisy_neighbour.loads import Round

RoundsByServer: TypeAlias = Mapping[str, Sequence[Round]]


def summarize(rounds: Sequence[Round]) -> dict[str, str]:
    """Return the medians of the rounds by column. Failed probes are counted over all rounds."""
    if not rounds:
        return {}
    cells = {}
    for kind in rounds[0].latencies:
        p50_us = statistics.median(one.latencies[kind].p50_us for one in rounds)
        p99_us = statistics.median(one.latencies[kind].p99_us for one in rounds)
        cells[f"{kind.capitalize()}: p50, p99 in ms"] = f"{p50_us / 1e3:.1f}, {p99_us / 1e3:.1f}"
    probes = [kind for one in rounds for kind in one.latencies.values()]
    cells["Failed probes"] = f"{sum(kind.failed for kind in probes):,} of {sum(kind.requests for kind in probes):,}"
    cells["The noisy account"] = "; ".join(
        f"{name}: {statistics.median(one.noisy[name] for one in rounds):,.0f}" for name in rounds[0].noisy
    )
    return cells


def format_table(by_load: Mapping[str, RoundsByServer]) -> str:
    """Format a row for each load and server."""
    rows = [
        {"Load": load, "Server": markdown.SERVER_NAMES[label], **summarize(rounds)}
        for load, by_server in by_load.items()
        for label, rounds in by_server.items()
    ]
    header = list(dict.fromkeys(name for row in rows for name in row))
    return markdown.format_table(header, ([row.get(name) or markdown.MISSING for name in header] for row in rows))
