"""A request to a new stream or consumer waits for its interest, if the response to the creation has overtaken that."""

import pytest
import trio

from tests.kit.eventually import pace
from tests.simulator.scenarios import simulated, simulated_cluster

TAGS = {name: name for name in ("n1", "n2", "n3")}


def find_followers(cluster):
    """Return the nodes that do not lead the meta group. No creation needs the route between them."""
    return [name for name in TAGS if not cluster.fleet[name].jetstream.leaders.is_leader(0)]


@simulated
async def test_pull_through_a_node_that_lacks_the_interest_is_served():
    async with simulated_cluster(tags=TAGS) as cluster, cluster.client("n1") as js, cluster.client("n2") as worker:
        await js.create_stream_when_ready("S", placement={"tags": ["n1"]})
        await js.publish("S.a", b"job")
        with cluster.cut("n1", "n2"):
            await js.create_consumer("S", "C")
            await worker.pull("S", "C", "1")
            await pace(0.2, why="the interest is late")
        assert (await worker.next_delivery()).payload == b"job"


@pytest.mark.parametrize("action", ["CREATE", "UPDATE"])
@simulated
async def test_publishes_after_a_response_that_has_overtaken_the_interest_are_stored_in_order(action):
    async with simulated_cluster(tags=TAGS) as cluster:
        await cluster.wait_for_all_peers()
        host, other = find_followers(cluster)
        config = {"name": "S", "placement": {"tags": [host]}}
        async with cluster.client(host) as admin, cluster.client(other) as js:
            if action == "UPDATE":
                await admin.api("STREAM.CREATE.S", subjects=["old"], **config)
            with cluster.cut(host, other):
                await js.api(f"STREAM.{action}.S", subjects=["new"], **config)
                await pace(0.15, why="a client can take any time to publish")
                replies = [await js.send("new", payload) for payload in (b"1", b"2")]
                await pace(0.2, why="the interest is late")
            acks = [await js.client.expect_message() for _ in replies]
            assert [ack.header for ack in acks if not ack.payload] == []
            assert [(ack.subject, ack.json()["seq"]) for ack in acks] == [(replies[0], 1), (replies[1], 2)]


@simulated
async def test_missing_consumer_has_no_responders_at_once_and_a_silent_peer_delays_that_only_once():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S")

        async def measure_refusal():
            await pace(0.1, why="the previous check no longer counts")
            started_at = trio.current_time()
            assert b"503" in (await js.request("$JS.API.CONSUMER.MSG.NEXT.S.MISSING", b"1")).header
            return trio.current_time() - started_at

        assert await measure_refusal() < 0.05
        with cluster.cut("n2", "n1"):
            assert 0.4 < await measure_refusal() < 0.6
            assert await measure_refusal() < 0.05


@simulated
async def test_request_of_another_client_waits_and_requests_to_nobody_are_not_all_delayed():
    async with simulated_cluster() as cluster, cluster.client("n1") as service, cluster.client("n2") as js:
        await cluster.wait_for_all_peers()
        with cluster.cut("n1", "n2"):
            await service.client.subscribe("new", sid="new")
            await js.send("new", b"request")
            await pace(0.2, why="the interest is late")
        assert (await service.client.expect_message()).payload == b"request"

        await pace(0.1, why="the previous check no longer counts")
        with cluster.cut("n1", "n2"):
            await js.send("nobody")
            await pace(0.2, why="the check is slow")
        assert b"503" in (await js.client.expect_message()).header
        await pace(0.1, why="the previous check no longer counts")
        with cluster.cut("n1", "n2"), trio.fail_after(0.05):
            assert b"503" in (await js.request("nobody")).header
