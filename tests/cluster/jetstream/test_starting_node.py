"""A node that restarts takes clients only once it knows where the cluster's streams are."""

from tests.kit.eventually import eventually
from tests.simulator.scenarios import simulated, simulated_cluster


@simulated
async def test_first_client_of_a_restarted_node_reaches_a_stream_that_another_leads():
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("ORDERS", num_replicas=3)
        await cluster.transfer_leadership("ORDERS", to="n1", via="n1")
        for _ in range(3):
            await cluster.stop("n2")
            cluster.start("n2")
            await eventually(lambda: cluster.fleet["n2"].is_ready, poll_s=0.0002)
            async with cluster.client("n2") as js:
                response = await js.request("ORDERS.new", b"order")
            assert response.header == b"" and response.json()["stream"] == "ORDERS"
