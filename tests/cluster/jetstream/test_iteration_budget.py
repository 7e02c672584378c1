"""The simulator checks the budget of every iteration of a stream worker. Unlike the seeds, this test has enough work."""

from tests.simulator.scenarios import simulated, simulated_cluster

STREAMS = [f"S{number}" for number in range(24)]
MESSAGES = 2000


@simulated
async def test_purges_that_reach_a_node_at_once_stay_within_the_budget():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        for name in STREAMS:
            await js.create_stream(name, subjects=[f"{name}.*"], num_replicas=3)
            await cluster.transfer_leadership(name, to="n1", via="n1")
            await js.client.send(f"PUB {name}.a 1\r\nx\r\nPUB {name}.b 1\r\nx\r\n".encode() * MESSAGES)
            await js.wait_for_messages(name, 2 * MESSAGES)
        cluster.pause("n3")
        for name in STREAMS:
            assert (await js.api(f"STREAM.PURGE.{name}", filter=f"{name}.a"))["purged"] == MESSAGES
        cluster.resume("n3")
        for name in STREAMS:
            await cluster.transfer_leadership(name, to="n3", via="n1")
            assert (await js.state(name))["messages"] == MESSAGES
