"""J1 and J3: acknowledged messages survive on every node when nodes are killed or paused under load.

Set `FAULT_CYCLES=20` for twenty faults, and pass `-s` to see the counts.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.faults.campaign.node_faults import ACKS_BETWEEN_FAULTS, inject_faults, kill_router
from tests.faults.campaign.publishers import run_publishers, wait_for_acks
from tests.faults.campaign.variants import variants
from tests.faults.campaign.verification import verify_all_nodes
from tests.faults.lengths import cycles
from tests.kit.jetstream_clusters import jetstream_cluster

MIN_CYCLES = 2


@pytest.mark.parametrize("replicas", variants(3, 5))
async def test_j1_no_loss_when_nodes_are_killed_or_paused(replicas: int, tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, count=5) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=replicas, allow_direct=True)
        async with run_publishers(cluster) as ledger:
            await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="the start")
            await inject_faults(cluster, ledger, cycles=cycles(MIN_CYCLES), seed=replicas)
        print(await verify_all_nodes(cluster, ledger, replicas=replicas))


async def test_j1_no_loss_when_routers_are_killed(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3, allow_direct=True)
        before = [server.role_pid("nf-jetstream") for server in cluster.servers.values()]
        async with run_publishers(cluster) as ledger:
            await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="the start")
            await inject_faults(cluster, ledger, cycles=cycles(4), seed=1, faults=[kill_router])
        print(await verify_all_nodes(cluster, ledger, replicas=3))
        assert [server.role_pid("nf-jetstream") for server in cluster.servers.values()] == before


async def test_j3_stale_quorum_does_not_roll_back_writes(tmp_path: Path) -> None:
    """Only n3, n4 and n5 have the latest writes.

    Then n3 loses power, n4 and n5 pause, and n1, n2 and n3 form the quorum.
    """
    async with jetstream_cluster(tmp_path, count=5, power_may_fail=True) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=5, allow_direct=True)
        async with run_publishers(cluster) as ledger:
            for _ in range(cycles(1)):
                cluster.pause("n1", "n2")
                await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="n1 and n2 paused")
                await cluster.kill("n3")
                cluster.power["n3"].cut_power()
                cluster.pause("n4", "n5")
                cluster.resume("n1", "n2")
                await cluster.start("n3")
                await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="n3 came back to n1 and n2")
                cluster.resume("n4", "n5")
                await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="all were back")
        print(await verify_all_nodes(cluster, ledger, replicas=5))
