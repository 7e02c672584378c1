"""Spreads stream leaders evenly over the nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence


def balance_leaders(candidates: Mapping[int, Sequence[int]]) -> dict[int, int]:
    """Choose a leader for each group. Current leaders are ignored, so every node computes the same result."""
    load: Counter[int] = Counter()
    leaders = {}
    for group in sorted(candidates, key=lambda group: (len(candidates[group]), group)):
        if candidates[group]:
            leaders[group] = min(candidates[group], key=lambda node: (load[node], node))
            load[leaders[group]] += 1
    return leaders
