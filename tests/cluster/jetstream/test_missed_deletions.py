"""A replica that has stored messages after the deletion of its stream goes to quarantine."""

import pytest

from tests.kit.eventually import pace
from tests.simulator.scenarios import simulated, simulated_cluster

TAGS = {"n1": "away", "n2": "near"}


def isolate(node):
    return node._network.cut(*node._network.list_directions(node.interface))


def list_reasons(cluster):
    return [path.read_text() for path in cluster.store("n1").rglob("quarantine/*.txt")]


@pytest.mark.parametrize(("is_late", "restarts"), [(True, False), (True, True), (False, True)])
@simulated
async def test_messages_from_after_a_deletion_are_set_aside(is_late, restarts):
    async with simulated_cluster(tags=TAGS) as cluster:
        async with cluster.client("n1") as away, cluster.client("n2") as near:
            await near.create_stream("S", placement={"tags": ["away"]})
            await away.publish("S.before")
            with isolate(cluster.fleet["n1"]):
                await pace(10, why="the others take the node for offline")
                await away.publish("S.cut-off")
                await pace(0.1, why="the message is clearly older than the deletion")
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
