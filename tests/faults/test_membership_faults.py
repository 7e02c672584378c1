"""J7: membership changes mixed with partitions and kills lose no acknowledged message.

Set `FAULT_CYCLES=200` for 200 random steps.
"""

from __future__ import annotations

import random
from pathlib import Path

import trio

from tests.faults.lengths import cycles
from tests.faults.role_faults import kill_jetstream_role, wait_for_jetstream_roles
from tests.faults.test_stream_faults import Publisher, check_no_loss, read_stored
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster, partitionable_cluster

MIN_CYCLES = 12
ACKS_BETWEEN_STEPS = 100
TIMEOUT_S = 3.0
"""Partitions are healed after this long without progress, since the only replica may be unreachable."""
CONFIG = {"name": "KEPT", "subjects": ["KEPT.>"]}
STEPS = (
    "scale",
    "scale",
    "replace",
    "replace",
    "replace",
    "step down",
    "kill",
    "kill",
    "partition",
    "partition",
    "heal",
)


async def run_random_step(cluster: JetStreamCluster, js: JetStreamClient, rng: random.Random) -> str:
    """Apply one random operation or fault. A request may be rejected while another change is in progress."""
    assert cluster.networks is not None
    step, node = rng.choice(STEPS), rng.choice(cluster.names)
    match step:
        case "scale":
            await js.api_unchecked("STREAM.UPDATE.KEPT", **CONFIG, num_replicas=rng.choice((1, 3, 3)))
        case "replace":
            await js.api_unchecked("STREAM.PEER.REMOVE.KEPT", peer=node)
        case "step down":
            await js.api_unchecked("STREAM.LEADER.STEPDOWN.KEPT")
        case "kill":
            await kill_jetstream_role(cluster, node)
        case "partition":
            cluster.networks.partition(node, rng.sample(cluster.names, 2))
        case "heal":
            cluster.networks.heal()
    return step


async def wait_for_acks(cluster: JetStreamCluster, publisher: Publisher, *, after: str) -> None:
    """Wait until publishing makes progress, healing partitions if necessary."""
    assert cluster.networks is not None
    target = len(publisher.acked) + ACKS_BETWEEN_STEPS
    with trio.move_on_after(TIMEOUT_S):
        await eventually(lambda: len(publisher.acked) > target)
        return
    cluster.networks.heal()
    await eventually(lambda: len(publisher.acked) > target, within_s=60, what=f"acknowledgements after {after}")


async def test_j7_no_loss_during_membership_changes_and_faults(tmp_path: Path) -> None:
    rng = random.Random(7)
    async with partitionable_cluster(tmp_path, count=5) as cluster:
        assert cluster.networks is not None
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3)
        publisher = Publisher(cluster.servers["n1"])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.run)
            for number in range(cycles(MIN_CYCLES)):
                async with cluster.client("n1") as js:
                    with trio.move_on_after(TIMEOUT_S):
                        step = await run_random_step(cluster, js, rng)
                await wait_for_acks(cluster, publisher, after=f"step {number}, {step}")
            nursery.cancel_scope.cancel()
        cluster.networks.heal()
        await wait_for_jetstream_roles(cluster)
        async with cluster.client("n1") as js:

            async def is_settled() -> bool:
                info = await js.try_api("STREAM.INFO.KEPT")
                return bool(info) and "desired" not in info["cluster"]

            await eventually(is_settled, within_s=CONVERGE_TIMEOUT_S, what="the last move to complete")
        for node in cluster.names:
            values = await read_stored(cluster.servers[node])
            check_no_loss(values, publisher.acked)
            assert max(values) < publisher.attempted, "the stream holds a message that was never sent"
