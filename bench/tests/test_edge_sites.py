"""The benchmark with many edge sites runs, and its checks find what they are for."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.edge_sites.copies import find_difference
from bench.edge_sites.phases import Plan, measure
from bench.edge_sites.results import Footprint, Results, find_growth, format_figures, format_phases
from tests.kit.servers import ServerKind


async def test_few_sites_lose_nothing_in_any_phase(tmp_path: Path) -> None:
    plan = Plan(sites=6, few=3, real=2, interval_s=0.1, idle_s=0.1, steady_s=0.5, outage_s=1, timeout_s=60, grace_s=1)
    await measure(ServerKind.NATSFLEET, tmp_path, plan, results := Results())
    assert results.faults == []
    assert int(results.figures["Events sent"].replace(",", "")) > 10 * plan.sites
    assert [each.sites for each in results.footprints] == [3, 6]
    assert all(phase.cpu_s > 0 and phase.memory_bytes > 0 for phase in results.phases)
    assert "Rolling restart" in format_phases({"ours": results}) and "6 sites" in format_figures({"ours": results})


@pytest.mark.parametrize("found", ["ac", "ab", "abbc", "abcc", "acb"])
def test_lost_doubled_and_reordered_messages_are_found(found: str) -> None:
    assert find_difference("abc", found) and not find_difference("abc", "abc")


def test_growth_of_interest_or_traffic_is_found() -> None:
    few = Footprint(sites=100, subscriptions=5, bytes_per_minute=2000)
    assert find_growth(few, Footprint(1000, 5, 2200)) == []
    assert ["interest" in each for each in find_growth(few, Footprint(1000, 6, 2000))] == [True]
    assert ["traffic" in each for each in find_growth(few, Footprint(1000, 5, 3000))] == [True]
