"""A memory stream with one replica gets files and a Raft group before it is scaled or moved."""

import trio

from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster

STREAMS = ("A", "B", "C", "D")


async def test_memory_stream_stores_every_publish_while_it_is_scaled_up(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_ready()
    await cluster.wait_for_all_peers()
    scaled = trio.Event()

    async def publish(name, started):
        async with cluster.client() as js:
            await js.publish(f"{name}.a")
            started.set()
            count = 1
            while not scaled.is_set():
                await js.send(f"{name}.a")
                count += 1
                await pace(0.001, why="some publishes must arrive just as the conversion ends")
            assert (await js.publish(f"{name}.a"))["seq"] == count + 1

    async with cluster.client() as js, trio.open_nursery() as nursery:

        async def are_replicated():
            infos = [await js.api(f"STREAM.INFO.{name}") for name in STREAMS]
            return all(len(info["cluster"].get("replicas", ())) == 2 for info in infos)

        for name in STREAMS:
            await js.create_stream_when_ready(name, storage="memory")
            started = trio.Event()
            nursery.start_soon(publish, name, started)
            await started.wait()
        for name in STREAMS:
            config = (await js.api(f"STREAM.INFO.{name}"))["config"]
            await js.api(f"STREAM.UPDATE.{name}", **config | {"num_replicas": 3})
        await eventually(are_replicated, within_s=RECOVERY_S)
        scaled.set()
