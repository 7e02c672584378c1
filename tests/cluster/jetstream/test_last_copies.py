"""The JetStream API gives up the last copy of a message only if the request says so."""

import pytest

from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.eventually import pace
from tests.kit.jetstream_clusters import ACCOUNTS, RECOVERY_S
from tests.simulator.scenarios import simulated, simulated_cluster

TAGS = {"n4": "last"}


@pytest.mark.parametrize("call", ["SERVER.REMOVE", "STREAM.PEER.REMOVE.S"])
@simulated
async def test_removal_of_a_dead_majority_needs_force(call):
    async with simulated_cluster(count=5, more=ACCOUNTS) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", num_replicas=3)
            await js.publish("S.a")
        await cluster.wait_caught_up("S", via="n1")
        info = await cluster.cluster_info("S", via="n1")
        survivor, dead = info["leader"], sorted(each["name"] for each in info["replicas"])
        await cluster.kill(*dead)
        await pace(10, why="the others take the nodes for offline, and elect a meta leader")
        is_system = call == "SERVER.REMOVE"
        code = ErrorCode.PEER_REMAP_FAILED if is_system else ErrorCode.STREAM_OFFLINE
        async with cluster.client(survivor) as js, cluster.client(survivor, "sys" if is_system else "app") as operator:
            refusal = await operator.expect_api_error(call, code, peer=dead[0])
            assert f"only on nodes that are down ({', '.join(dead)})" in refusal
            scale_down = {"name": "S", "subjects": ["S.>"], "num_replicas": 1}
            assert "--force" in await js.expect_api_error("STREAM.UPDATE.S", ErrorCode.STREAM_OFFLINE, **scale_down)
            for name in dead:
                await operator.api(call, peer=name, force=True)
            await js.wait_for_messages("S", 1, within_s=RECOVERY_S)


@simulated
async def test_running_node_is_removed_without_force_and_hands_over_its_only_replica():
    async with (
        simulated_cluster(count=4, more=ACCOUNTS, tags=TAGS) as cluster,
        cluster.client("n1") as js,
        cluster.client("n1", "sys") as system,
    ):
        await js.create_stream_when_ready("S", placement={"tags": ["last"]})
        await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"])
        await js.publish("S.a")
        assert (await cluster.cluster_info("S", via="n1"))["leader"] == "n4"
        await system.api("SERVER.REMOVE", peer="n4")
        await cluster.wait_for_new_leader("S", via="n1", excluding=["n4"])
        await cluster.wait_caught_up("S", via="n1", count=1)
        await cluster.stop("n4")
        await js.wait_for_messages("S", 1)


@simulated
async def test_running_node_is_not_removed_while_no_other_can_take_its_only_replica():
    async with (
        simulated_cluster(count=4, more=ACCOUNTS, tags=TAGS) as cluster,
        cluster.client("n1") as js,
        cluster.client("n1", "sys") as system,
    ):
        await js.create_stream_when_ready("S", placement={"tags": ["last"]})
        await js.publish("S.a")
        refusal = await system.expect_api_error("SERVER.REMOVE", ErrorCode.PEER_REMAP_FAILED, peer="n4")
        assert "no other online node can take 1 stream of n4: 'APP > S'" in refusal
        await system.api("SERVER.REMOVE", peer="n4", force=True)
