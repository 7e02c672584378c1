"""J2: a power failure, on all nodes or one at a time, discards unsynced writes but no acknowledged message.

Set `FAULT_CYCLES=20` for twenty failures, and pass `-s` to see the counts.
"""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from tests.faults.campaign.node_faults import ACKS_BETWEEN_FAULTS
from tests.faults.campaign.publishers import run_publishers, wait_for_acks
from tests.faults.campaign.variants import variants
from tests.faults.campaign.verification import verify_all_nodes
from tests.faults.lengths import cycles
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.power_loss import PowerLossSimulator

WRITER = """
import os, sys

def write(name, text, *, sync):
    with open(os.path.join(sys.argv[1], name), "ab") as file:
        file.write(text)
        file.flush()
        if sync:
            os.fsync(file.fileno())

write("kept", b"synced", sync=True)
write("old", b"old", sync=True)
os.fsync(os.open(sys.argv[1], os.O_RDONLY))
write("kept", b" and not", sync=False)
write("new", b"new", sync=True)
write("next", b"next", sync=True)
os.replace(os.path.join(sys.argv[1], "next"), os.path.join(sys.argv[1], "old"))
"""


def test_j2_power_failure_discards_unsynced_writes(tmp_path: Path) -> None:
    power = PowerLossSimulator(folder := tmp_path / "disk")
    folder.mkdir()
    subprocess.run([sys.executable, "-c", WRITER, str(folder)], env=os.environ | power.environment(), check=True)
    assert power.cut_power() > 0
    assert {path.name: path.read_text() for path in folder.iterdir()} == {"kept": "synced", "old": "old"}


@pytest.mark.parametrize("replicas", variants(5, 3))
async def test_j2_acked_messages_survive_power_failure(replicas: int, tmp_path: Path) -> None:
    rng, undone = random.Random(replicas), 0
    async with jetstream_cluster(tmp_path, count=5, power_may_fail=True) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=replicas, allow_direct=True)
        async with run_publishers(cluster) as ledger:
            await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after="the start")
            for number in range(cycles(1)):
                # Fail all nodes at once, or each in turn before the previous one has recovered.
                for names in [cluster.names] if number % 2 == 0 else [[name] for name in cluster.names]:
                    await cluster.kill(*names)
                    undone += sum(cluster.power[name].cut_power() for name in names)
                    await cluster.start(*rng.sample(names, len(names)))
                await wait_for_acks(ledger, count=ACKS_BETWEEN_FAULTS, after=f"power failure {number}")
        print(f"{undone} writes undone\n{await verify_all_nodes(cluster, ledger, replicas=replicas)}")
        assert undone > 0, "no unsynced write was discarded, so the test proved nothing"
