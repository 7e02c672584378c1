"""J4 and J5: corruption on a minority of nodes is detected before it reaches clients, and is repaired from peers.

Set `FAULT_CYCLES=20` for twenty corruptions under load, and pass `-s` to see the counts.
"""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.cluster.jetstream.test_replication import read_all
from tests.faults.campaign.corruption import (
    Corruption,
    StaleChunks,
    corrupt_files,
    flip_bit,
    iter_store_files,
    truncate,
)
from tests.faults.campaign.node_faults import ACKS_BETWEEN_FAULTS
from tests.faults.campaign.publishers import run_publishers, wait_for_acks
from tests.faults.campaign.variants import variants
from tests.faults.campaign.verification import verify_all_nodes
from tests.faults.lengths import cycles
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster

COUNT = 100
WAL, STREAMS = "log/*.log", "streams/*/*"
FILE_SETS = ((WAL, STREAMS), (WAL,), ("streams/*/state.*",), ("streams/*/*.blk", "streams/*/*.idx", "streams/*/*.s2"))
"""Files that are corrupted together, one set per cycle."""


@pytest.mark.parametrize("pattern", [WAL, STREAMS])
async def test_j4_corrupt_replica_is_rebuilt_and_can_lead(pattern: str, tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            info = await js.create_stream("KEPT", num_replicas=3)
            for number in range(COUNT):
                await js.publish("KEPT.a", b"message %d" % number)
        victim = next(name for name in cluster.names if name not in ("n1", info["cluster"]["leader"]))
        await cluster.wait_caught_up("KEPT", via="n1")
        # A small stream has files only after a checkpoint, which a clean stop writes.
        await (cluster.stop(victim) if pattern == STREAMS else cluster.kill(victim))
        assert corrupt_files(cluster.store(victim), pattern, corrupt=flip_bit, rng=random.Random(4)) > 0
        await cluster.start(victim)
        await cluster.wait_caught_up("KEPT", via="n1")
        await cluster.transfer_leadership("KEPT", to=victim, via="n1")
        assert await read_all(cluster, "n1") == [b"message %d" % number for number in range(COUNT)]


async def corrupt_minority(cluster: JetStreamCluster, corruption: str, folder: Path, *, number: int) -> None:
    """Kill two of five nodes, corrupt their files and restart them."""
    rng = random.Random(number)
    names, patterns = rng.sample(cluster.names, 2), FILE_SETS[number % len(FILE_SETS)]
    corrupters: dict[str, Corruption] = dict.fromkeys(names, flip_bit if corruption == "flipped bits" else truncate)
    for name in names:
        if not any(iter_store_files(cluster.store(name), STREAMS)):
            await cluster.stop(name)  # writes the stream's first files
            await cluster.start(name)
            await cluster.wait_caught_up("KEPT", via=name, count=5)
    if corruption == "stale chunks":
        await cluster.kill(*names)
        corrupters = {name: StaleChunks(cluster.store(name), folder / f"{name}-{number}") for name in names}
        await cluster.start(*names)
        await cluster.wait_caught_up("KEPT", via=names[0], count=5)
    await cluster.kill(*names)
    for name in names:
        corrupt_files(cluster.store(name), *patterns, corrupt=corrupters[name], rng=rng)
    await cluster.start(*names)


@pytest.mark.parametrize("corruption", variants("flipped bits", "truncated", "stale chunks"))
async def test_j5_no_loss_with_corrupt_minority_under_load(corruption: str, tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path / "nodes", count=5) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=5, allow_direct=True)
        async with run_publishers(cluster) as ledger:
            await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="the start")
            for number in range(cycles(1)):
                await corrupt_minority(cluster, corruption, tmp_path, number=number)
                await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after=f"damage {number}")
                # These replicas must be rebuilt before the next two are corrupted.
                await cluster.wait_caught_up("KEPT", via="n1", count=5)
        print(await verify_all_nodes(cluster, ledger, replicas=5))
