"""Formats the noisy-neighbour benchmark's table. This module does no I/O."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence

from bench.comparison.results import ratio
from bench.noisy_neighbour.loads import Round


def summarize(rounds: Sequence[Round]) -> dict[str, float]:
    """Return the medians of the rounds by name. Failed probes are counted over all rounds."""
    if not rounds:
        return {}
    figures = {}
    for kind in rounds[0].latencies:
        figures[f"{kind} p50, us"] = statistics.median(one.latencies[kind].p50_us for one in rounds)
        figures[f"{kind} p99, us"] = statistics.median(one.latencies[kind].p99_us for one in rounds)
    figures["probes sent"] = sum(kind.requests for one in rounds for kind in one.latencies.values())
    figures["probes failed"] = sum(kind.failed for one in rounds for kind in one.latencies.values())
    for name in rounds[0].noisy:
        figures[f"noisy account: {name}"] = statistics.median(one.noisy[name] for one in rounds)
    return figures


def format_table(load: str, rounds: Mapping[str, Sequence[Round]]) -> str:
    """Format the figures of one load for "ours" and "theirs", with the ratio of each latency."""
    ours, theirs = (summarize(rounds.get(label, ())) for label in ("ours", "theirs"))
    lines = [f"{load:<40}{'ours':>12}{'theirs':>12}{'ratio':>10}"]
    for name in {**ours, **theirs}:
        cells = "".join(f"{side[name]:>12,.0f}" if name in side else f"{'-':>12}" for side in (ours, theirs))
        quotient = ratio(ours.get(name), theirs.get(name)) if name.endswith(", us") else None
        lines.append(f"  {name:<38}{cells}" + ("" if quotient is None else f"{quotient:>9.2f}x"))
    return "\n".join(lines)
