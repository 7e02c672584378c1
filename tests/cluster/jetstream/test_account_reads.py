"""Account info, stream lookups and lists in a cluster, where the meta leader leads only some of the streams."""

from __future__ import annotations

import json
from pathlib import Path

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster, jetstream_cluster
from tests.kit.monitoring import get

NODES = ("n1", "n2", "n3")
DESCRIPTION = "<a & b> \u2028 é"


async def test_reads_include_every_acknowledged_write(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        for name in NODES:
            await js.create_stream(name, placement={"tags": [name]}, description=DESCRIPTION)
            assert (await js.api("STREAM.NAMES", subject=f"{name}.a"))["streams"] == [name]
            await js.wait_for_stream_interest(f"{name}.a")

        async def keep_a_batch_in_flight() -> None:
            async with shared_cluster.client("n2") as other:
                while True:
                    await other.api("INFO")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_a_batch_in_flight)
            for count, name in enumerate(NODES * 10, start=1):
                await js.publish(f"{name}.a")
                usage, infos = await js.api("INFO"), (await js.api("STREAM.LIST"))["streams"]
                assert sum(info["state"]["messages"] for info in infos) == count
                assert usage["storage"] == sum(info["state"]["bytes"] for info in infos)
            nursery.cancel_scope.cancel()

        response = (await js.request("$JS.API.STREAM.LIST")).payload
        assert b"<" not in response
        for name, info in zip(NODES, json.loads(response)["streams"], strict=True):
            assert (info["config"]["description"], info["cluster"]["leader"]) == (DESCRIPTION, name)
            assert info["state"] == await js.state(name)


async def test_meta_leader_without_a_quorum_stops_answering_lookups(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, more="http: 127.0.0.1:-1") as cluster:
        leader = (await get(cluster.servers["n1"], "/jsz")).json()["meta_cluster"]["leader"]
        async with cluster.client(leader) as js:
            await js.api("STREAM.NAMES")
            cluster.pause(*(name for name in NODES if name != leader))

            async def is_refused() -> bool:
                return "error" in json.loads((await js.request("$JS.API.STREAM.NAMES", within_s=15)).payload)

            await eventually(is_refused, within_s=CONVERGE_TIMEOUT_S, what="the lookup to fail")


async def test_api_counters_cover_all_nodes(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        for name in NODES:
            await js.create_stream(name, placement={"tags": [name]})
            await js.expect_api_error(f"CONSUMER.INFO.{name}.missing", 10014)

        async def are_all_counted() -> bool:
            return bool((await js.api("INFO"))["api"]["errors"] >= len(NODES))

        await eventually(are_all_counted)
