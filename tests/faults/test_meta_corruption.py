"""J6: a node with corrupt meta state deletes no streams, serves no wrong data and recovers the state from its peers."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.cluster.jetstream.test_replication import read_all
from tests.faults.campaign.corruption import corrupt_files, flip_bit, truncate
from tests.faults.campaign.variants import variants
from tests.faults.lengths import cycles
from tests.kit.jetstream_clusters import ENCRYPTED_NODE, jetstream_cluster

COUNT = 20
NAMES = ["KEPT", "MORE", "SOME"]
META_FILES, WAL, KEYS = "[ns]*.json", "log/*.log", "keys*.json"
CORRUPTIONS = {"flipped bits": flip_bit, "truncated": truncate}


@pytest.mark.parametrize("corruption", variants(*CORRUPTIONS))
@pytest.mark.parametrize("files", variants(META_FILES, WAL))
async def test_j6_corrupt_meta_state_is_recovered_from_peers(files: str, corruption: str, tmp_path: Path) -> None:
    rng = random.Random(6)
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            for name in NAMES:
                await js.create_stream(name, num_replicas=3)
            for number in range(COUNT):
                await js.publish("KEPT.a", b"%d" % number)
        for number in range(cycles(1)):
            victim = cluster.names[number % len(cluster.names)]
            await cluster.wait_caught_up("KEPT", via="n1")
            # A clean shutdown checkpoints the meta state.
            await cluster.stop(victim)
            assert corrupt_files(cluster.store(victim), files, corrupt=CORRUPTIONS[corruption], rng=rng) > 0
            await cluster.start(victim)
            await cluster.wait_caught_up("KEPT", via=victim)
            if files == META_FILES:
                for name in ("node.json", "streams.json"):
                    assert f"{name} is corrupt" in cluster.servers[victim].log_text()
                    assert list((cluster.store(victim) / "jetstream" / "quarantine").glob(f"{name}-*"))
            await cluster.transfer_leadership("KEPT", to=victim, via=victim)
            for node in cluster.names:
                async with cluster.client(node) as js:
                    assert (await js.api("STREAM.NAMES"))["streams"] == NAMES
                assert await read_all(cluster, node) == [b"%d" % index for index in range(COUNT)]


async def test_j6_node_with_corrupt_keys_recovers_from_peers(tmp_path: Path) -> None:
    rng = random.Random(6)
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3)
            for number in range(COUNT):
                await js.publish("KEPT.a", b"%d" % number)
        for _ in range(cycles(1)):
            await cluster.wait_caught_up("KEPT", via="n1")
            await cluster.stop(ENCRYPTED_NODE)
            assert corrupt_files(cluster.store(ENCRYPTED_NODE), KEYS, corrupt=truncate, rng=rng) == 2
            await cluster.start(ENCRYPTED_NODE)
            await cluster.wait_caught_up("KEPT", via=ENCRYPTED_NODE)
            assert "the encryption key files are corrupt" in cluster.servers[ENCRYPTED_NODE].log_text()
            await cluster.transfer_leadership("KEPT", to=ENCRYPTED_NODE, via=ENCRYPTED_NODE)
            assert await read_all(cluster, ENCRYPTED_NODE) == [b"%d" % index for index in range(COUNT)]
