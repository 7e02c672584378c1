"""A replicated stream keeps its acknowledged messages when its leader is killed repeatedly under load."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import trio

from tests.faults.test_stream_faults import Publisher, check_no_loss, read_stored, role_pid
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster

ACKS_BETWEEN_KILLS = 1_000
KILLS = 3


async def test_no_loss_when_leaders_are_killed(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KEPT", num_replicas=3)
        publisher = Publisher(cluster.servers["n1"])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publisher.run)
            for _ in range(KILLS):
                target = len(publisher.acked) + ACKS_BETWEEN_KILLS
                await eventually(
                    lambda target=target: len(publisher.acked) > target, within_s=60, what="acknowledgements"
                )
                leader = await cluster.wait_for_new_leader("KEPT", via="n1", excluding=())
                victim = role_pid(cluster.servers[leader])
                os.kill(victim, signal.SIGKILL)
            target = len(publisher.acked) + ACKS_BETWEEN_KILLS
            await eventually(lambda: len(publisher.acked) > target, within_s=60, what="acknowledgements afterwards")
            nursery.cancel_scope.cancel()
        await cluster.wait_caught_up("KEPT", via="n1")
        with trio.fail_after(CONVERGE_TIMEOUT_S):
            check_no_loss(await read_stored(cluster.servers["n1"]), publisher.acked)
