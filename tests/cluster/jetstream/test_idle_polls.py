"""The control plane's periodic reads of the stream worker."""

from natsfleet.jetstream_node.storage.worker_client import IDLE_POLL_S
from natsfleet.shared.engine.operations import LocalUsage
from tests.kit.eventually import eventually, every
from tests.simulator.scenarios import simulated, simulated_cluster


@simulated
async def test_idle_worker_is_asked_seldom_and_a_change_shows_at_once():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream("S", subjects=["S"], num_replicas=3)
        store, replies = cluster.servers["n1"].jetstream.store, []
        async for number in every(IDLE_POLL_S / 10):
            replies.append(await store.poll(LocalUsage()))
            if number == 90:
                break
        assert len(set(map(id, replies[-30:]))) in (3, 4)
        await js.publish("S")
        usage = await eventually(lambda: store.operate(LocalUsage()), what="n1 to store the message")
        assert await store.poll(LocalUsage()) == usage != replies[-1]
