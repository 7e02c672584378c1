"""J16: soon after a partition heals, every stream has a leader and every consumer with pending messages delivers."""

from __future__ import annotations

import random
from pathlib import Path

import trio

from tests.faults.lengths import cycles
from tests.faults.role_faults import kill_jetstream_role, wait_for_jetstream_roles
from tests.kit.jetstream_clusters import JetStreamCluster, partitionable_cluster

MIN_CYCLES = 2
STREAMS = 8
LEADER_S = 5.0
DELIVERY_S = 10.0


async def wait_for_leader(cluster: JetStreamCluster, stream: str) -> None:
    """Wait until the stream acknowledges a publish."""
    async with cluster.client("n1") as js:
        while True:
            try:
                response = await js.request(f"{stream}.a", b"after healing", within_s=0.25)
            except AssertionError:
                continue
            if b'"seq"' in response.payload:
                return


async def wait_for_delivery(cluster: JetStreamCluster, stream: str) -> None:
    """Wait until the stream's consumer delivers a message."""
    async with cluster.client("n1") as js:
        while True:
            await js.pull(stream, "C", {"batch": 1, "expires": 1_000_000_000})
            with trio.move_on_after(1):
                while not (await js.client.expect_message()).reply.startswith("$JS.ACK."):
                    pass
                return


async def test_j16_streams_and_consumers_recover_after_partition(tmp_path: Path) -> None:
    rng = random.Random(16)
    async with partitionable_cluster(tmp_path) as cluster:
        assert cluster.networks is not None
        names = [f"S{number}" for number in range(STREAMS)]
        async with cluster.client("n1") as js:
            for name in names:
                await js.create_stream(name, num_replicas=3)
                await js.create_consumer(name, "C", ack_wait=1_000_000_000)
                await js.publish(f"{name}.a")
        for _ in range(cycles(MIN_CYCLES)):
            # Isolate every node, so that all groups lose their quorum.
            for node in cluster.names:
                cluster.networks.isolate(node)
            for node in rng.sample(cluster.names, rng.randrange(3)):
                await kill_jetstream_role(cluster, node)
            with trio.move_on_after(rng.uniform(1, 4)):
                await wait_for_leader(cluster, rng.choice(names))
            await wait_for_jetstream_roles(cluster)
            cluster.networks.heal()
            for wait, within_s in ((wait_for_leader, LEADER_S), (wait_for_delivery, DELIVERY_S)):
                with trio.fail_after(within_s):
                    async with trio.open_nursery() as nursery:
                        for name in names:
                            nursery.start_soon(wait, cluster, name)
