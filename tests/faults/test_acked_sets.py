"""J1 and J3: whichever nodes are killed or paused under load, afterwards every node has all that was acknowledged.

`FAULT_CYCLES=20` for twenty strikes; with `-s` the figures are shown.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.faults.campaign.publishers import goes_on, publishing
from tests.faults.campaign.reading import check_everywhere
from tests.faults.campaign.strikes import MORE, kill_router, strike
from tests.faults.campaign.variants import variants
from tests.faults.lengths import cycles
from tests.kit.stream_clusters import stream_cluster

FEW = 2


@pytest.mark.parametrize("replicas", variants(3, 5))
async def test_j1_killed_and_paused_nodes_lose_nothing(replicas: int, tmp_path: Path) -> None:
    async with stream_cluster(tmp_path, count=5) as cluster:
        async with cluster.asker("n1") as js:
            await js.stream("KEPT", num_replicas=replicas, allow_direct=True)
        async with publishing(cluster) as ledger:
            await goes_on(ledger, by=MORE, after="the start")
            await strike(cluster, ledger, cycles=cycles(FEW), seed=replicas)
        print(await check_everywhere(cluster, ledger, replicas=replicas))


async def test_j1_killed_routers_lose_nothing(tmp_path: Path) -> None:
    async with stream_cluster(tmp_path) as cluster:
        async with cluster.asker("n1") as js:
            await js.stream("KEPT", num_replicas=3, allow_direct=True)
        before = [server.role_pid("nf-jetstream") for server in cluster.servers.values()]
        async with publishing(cluster) as ledger:
            await goes_on(ledger, by=MORE, after="the start")
            await strike(cluster, ledger, cycles=cycles(4), seed=1, acts=[kill_router])
        print(await check_everywhere(cluster, ledger, replicas=3))
        assert [server.role_pid("nf-jetstream") for server in cluster.servers.values()] == before


async def test_j3_a_majority_that_was_away_does_not_bring_back_its_past(tmp_path: Path) -> None:
    """What nodes 1 and 2 missed only 3, 4 and 5 have. Of these 3 loses its power, and 4 and 5 pause: 1, 2 and 3 decide."""
    async with stream_cluster(tmp_path, count=5, power_may_fail=True) as cluster:
        async with cluster.asker("n1") as js:
            await js.stream("KEPT", num_replicas=5, allow_direct=True)
        async with publishing(cluster) as ledger:
            for _ in range(cycles(1)):
                cluster.pause("n1", "n2")
                await goes_on(ledger, by=MORE, after="n1 and n2 paused")
                await cluster.kill("n3")
                cluster.power["n3"].fail()
                cluster.pause("n4", "n5")
                cluster.resume("n1", "n2")
                await cluster.start("n3")
                await goes_on(ledger, by=MORE, after="n3 came back to n1 and n2")
                cluster.resume("n4", "n5")
                await goes_on(ledger, by=MORE, after="all were back")
        print(await check_everywhere(cluster, ledger, replicas=5))
