"""In a cluster, the leader's engine answers repeated API reads."""

from __future__ import annotations

import json
from pathlib import Path

from tests.kit.engine_reads import ask_control_plane, ask_engine, without_times
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster, jetstream_cluster

CALLS = ("STREAM.INFO.S", "CONSUMER.INFO.S.C", "CONSUMER.INFO.S.ONE")


async def expect_same_answers(cluster: JetStreamCluster, js: JetStreamClient, call: str) -> bytes:
    """Return the next response, and wait for the two paths to agree. Followers can make progress between two requests."""
    first = (await js.request(f"$JS.API.{call}")).payload

    async def agree() -> bool:
        expected = await ask_control_plane(js, call)
        leader = cluster.servers[json.loads(expected)["cluster"]["leader"]]
        return without_times(await ask_engine(js, leader, call)) == without_times(expected)

    await eventually(agree, within_s=CONVERGE_TIMEOUT_S, what=f"the same answers to {call}")
    return first


async def test_answers_follow_the_cluster(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, jetstream="domain: hub") as cluster, cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        await js.create_consumer("S", "C")
        await js.create_consumer("S", "ONE", num_replicas=1)
        for leader in ("n2", "n1", "n2"):
            await cluster.transfer_leadership("S", to=leader, via="n1")
            for call in CALLS:
                assert json.loads(await expect_same_answers(cluster, js, call))["cluster"]["leader"] == leader

        await js.create_stream("M", subjects=[], mirror={"name": "S"}, num_replicas=3)

        async def lists_mirror() -> bool:
            return b"alternates" in await expect_same_answers(cluster, js, "STREAM.INFO.S")

        await eventually(lists_mirror, within_s=CONVERGE_TIMEOUT_S, what="the mirror among the alternates")
        await cluster.stop("n3")
        await js.wait_for_stream_interest("S.a")
        await js.publish("S.a")

        async def reports_lag() -> bool:
            response = await expect_same_answers(cluster, js, "STREAM.INFO.S")
            return b'"offline":true' in response and b'"lag":' in response

        await eventually(reports_lag, within_s=CONVERGE_TIMEOUT_S, what="the stopped replica to be reported")


async def test_answers_follow_a_change_of_the_responder(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, tags={"n2": "two", "n3": "three"}) as cluster, cluster.client("n1") as js:
        for tag, leader in (("two", "n2"), ("three", "n3")):
            await js.create_stream("ONE", placement={"tags": [tag]})
            for _ in range(3):
                assert (await js.api("STREAM.INFO.ONE"))["cluster"]["leader"] == leader
            await js.api("STREAM.DELETE.ONE")

        await js.create_stream("S", num_replicas=3)
        await cluster.transfer_leadership("S", to="n3", via="n1")
        await js.state("S")
        await cluster.kill("n3")
        assert await cluster.wait_for_new_leader("S", via="n1", excluding=["n3"]) in ("n1", "n2")
