"""Random operator actions on five nodes under load. Each starts once every `/healthz` is ok."""

import base64
import itertools
import os
import random
import shutil
from collections import Counter
from contextlib import ExitStack

import pytest
import trio

from tests.faults.lengths import is_long_run
from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import try_publish, try_request
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.small_disks import fill, small_disk

STREAMS = {"R2": 2, "R3": 3, "R5": 5}


class Load:
    """A publisher and a consumer of one stream."""

    def __init__(self, cluster, stream):
        self.cluster, self.stream = cluster, stream
        self.acknowledged, self.consumed = {}, set()
        self._numbers = itertools.count()

    async def run(self, node):
        async with self.cluster.client(node) as publisher, self.cluster.client(node) as consumer:

            async def step():
                text = str(next(self._numbers))
                if ack := await try_publish(publisher, f"{self.stream}.a", text):
                    assert self.acknowledged.setdefault(ack["seq"], text) == text, "a sequence was used twice"
                await self.consume(consumer)
                return True

            await consistently(step, for_s=float("inf"))

    async def consume(self, js):
        await js.pull(self.stream, "worker", {"batch": 100, "no_wait": True})
        with trio.move_on_after(0.5):
            while (message := await js.client.expect_message()).reply:
                self.consumed.add(message.payload.decode())
                await js.client.send(f"PUB {message.reply} 0\r\n\r\n".encode())
        return self.consumed >= set(self.acknowledged.values())

    async def advances(self):
        before = len(self.consumed)
        await eventually(lambda: len(self.consumed) > before, within_s=RECOVERY_S, what=f"progress of {self.stream}")

    async def check(self):
        async with self.cluster.client() as js:
            await eventually(lambda: self.consume(js), within_s=RECOVERY_S, what=f"the consumer of {self.stream}")
            for seq, text in self.acknowledged.items():
                stored = await js.api(f"STREAM.MSG.GET.{self.stream}", seq=seq)
                assert base64.b64decode(stored["message"]["data"]).decode() == text


async def crash(cluster, node, _others):
    cluster.start(node)


async def wipe(cluster, node, _others):
    cluster.wipe(node)
    cluster.start(node)


async def restore_old_copy(cluster, node, _others):
    copy = cluster.fleet.folder / f"copy-{node}"
    if not copy.exists():
        cluster.fleet.kill(node)
        shutil.copytree(cluster.store(node), copy)
        await cluster.start(node).wait_healthy()
    cluster.wipe(node)
    shutil.copytree(copy, cluster.store(node), dirs_exist_ok=True)
    cluster.start(node)


async def remove_peer(cluster, node, others):
    cluster.wipe(node)
    async with cluster.client(others[0], "sys") as system:
        await eventually(lambda: system.try_api("SERVER.REMOVE", peer=node), within_s=RECOVERY_S, what="the removal")
    await cluster.wait_healthy()
    cluster.start(node)


async def rescue(cluster, node, others):
    for name in (node, *others[2:]):
        cluster.fleet.kill(name)
    async with cluster.client(others[0], "sys") as system:

        async def has_leader():
            await system.try_api("META.RESCUE", quorum_needed=2)
            return "meta group lost its quorum" in "".join(
                cluster.fleet[name].log_text()[seen[name] :] for name in seen
            )

        seen = {name: len(cluster.fleet[name].log_text()) for name in others[:2]}
        await eventually(has_leader, within_s=RECOVERY_S, what="the rescue")
    cluster.start(node, *others[2:])


async def fill_disk(cluster, node, others):
    filler = fill(cluster.store(node))
    async with cluster.client(others[0]) as js:
        for _ in range(20):
            await try_request(js, "BULK.a", bytes(128 << 10))
    filler.unlink()


ACTIONS = [crash, wipe, restore_old_copy, fill_disk, remove_peer, rescue]


@pytest.fixture
def cluster(fleet):
    operated = JetStreamCluster(fleet, 5)
    with ExitStack() as stack:
        for name in operated.names:
            operated.store(name).mkdir()
            stack.enter_context(small_disk(operated.store(name), megabytes=128))
            stack.callback(fleet.kill, name)
        yield operated.start()
        print(fleet.logs())


async def test_operator_actions_lose_nothing_and_stall_no_consumer(cluster):
    rng = random.Random(int(os.environ.get("FAULT_SEED", "1")))
    actions = rng.choices(ACTIONS, weights=[3, 4, 3, 3, 1, 1], k=100) if is_long_run() else ACTIONS
    await cluster.wait_healthy()
    async with cluster.client() as js:
        await js.create_stream_when_ready("BULK", num_replicas=5, max_msgs=10)
        for stream, replicas in STREAMS.items():
            await js.create_stream_when_ready(stream, num_replicas=replicas)
            await js.create_consumer(stream, "worker", ack_wait=10**9)
    await cluster.wait_healthy()
    loads = [Load(cluster, stream) for stream in STREAMS]
    for number, action in enumerate(actions, 1):
        node, *others = rng.sample(cluster.names, 5)
        print(number, action.__name__, node, flush=True)
        async with trio.open_nursery() as nursery:
            for load in loads:
                nursery.start_soon(load.run, others[0])
            for load in loads:
                await load.advances()
            await cluster.wait_healthy()
            await action(cluster, node, others)
            await cluster.wait_healthy()
            nursery.cancel_scope.cancel()
    for load in loads:
        await load.check()
    print(Counter(action.__name__ for action in actions), {load.stream: len(load.acknowledged) for load in loads})
