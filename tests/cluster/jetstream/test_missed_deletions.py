"""A stream is not deleted behind the back of its nodes. A replica that has missed a deletion goes to quarantine."""

import pytest

from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import ACCOUNTS, RECOVERY_S
from tests.simulator.scenarios import simulated, simulated_cluster

TAGS = {"n1": "away", "n2": "near"}


def list_reasons(cluster):
    return [path.read_text() for path in cluster.store("n1").rglob("quarantine/*.txt")]


@pytest.mark.parametrize(("is_late", "restarts"), [(True, False), (True, True), (False, True)])
@simulated
async def test_messages_from_after_a_deletion_are_set_aside(is_late, restarts):
    async with simulated_cluster(tags=TAGS, more=ACCOUNTS) as cluster:
        async with cluster.client("n1") as away, cluster.client("n2") as near:
            await near.create_stream("S", placement={"tags": ["away"]})
            await away.publish("S.before")
            with cluster.isolate("n1"):
                await pace(10, why="the others take the node for offline")
                await away.publish("S.cut-off")
                await pace(0.1, why="the message is clearly older than the deletion")
                async with cluster.client("n2", "sys") as system:
                    await system.api("SERVER.REMOVE", peer="n1", force=True)
                await near.api("STREAM.DELETE.S")
                await near.create_stream("S", placement={"tags": ["near"]})
                if is_late:
                    assert (await away.publish("S.after"))["seq"] == 3
                if restarts:
                    await cluster.kill("n1")
        if restarts:
            cluster.start("n1")
        await pace(20, why="the node rejoins and removes its replica")
        reasons = list_reasons(cluster)
        assert len(reasons) == is_late and all("the stream was deleted, but" in each for each in reasons)


@pytest.mark.parametrize("silent_s", [0, 10], ids=["seems online", "offline"])
@simulated
async def test_stream_is_not_deleted_while_its_node_is_cut_off(silent_s):
    async with (
        simulated_cluster(tags=TAGS, more=ACCOUNTS) as cluster,
        cluster.client("n1") as away,
        cluster.client("n2") as near,
        cluster.client("n2", "sys") as system,
    ):
        await near.create_stream("S", placement={"tags": ["away"]})
        await system.api_unchecked("META.LEADER.STEPDOWN", placement={"preferred": "n2"})
        await pace(1, why="the meta group changes its leader")
        with cluster.isolate("n1"):
            await pace(silent_s, why="the others may take the node for offline")
            assert "(n1)" in await near.expect_api_error("STREAM.DELETE.S", ErrorCode.STREAM_OFFLINE)
            assert (await away.publish("S.kept"))["seq"] == 1
        await near.wait_for_messages("S", 1)
        await eventually(lambda: near.try_api("STREAM.DELETE.S"), within_s=RECOVERY_S)


@simulated
async def test_stream_is_deleted_while_its_nodes_cannot_serve_it():
    async with simulated_cluster(tags=TAGS) as cluster, cluster.client("n2") as js:
        await js.create_stream("ONE", placement={"tags": ["away"]})
        for name in ("THREE", "OTHER"):
            await js.create_stream_when_ready(name, num_replicas=3)
        with cluster.isolate("n1"):
            await pace(10, why="the others take the node for offline")
            await js.api("STREAM.DELETE.THREE")
        await cluster.wait_caught_up("OTHER", via="n2")
        await cluster.stop("n1")
        await js.api("STREAM.DELETE.ONE")
