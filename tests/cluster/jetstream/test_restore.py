"""Restoring a backup with another replica count, and while nodes fail."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cluster.jetstream.test_large_positions import encode_archive, encode_consumer, upload_archive
from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.monitoring import get


async def test_restore_changes_replica_count(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        await js.create_stream_when_ready("THREE", num_replicas=3)
        await js.create_consumer("THREE", "C", num_replicas=3)
        assert (await js.publish("THREE.a"))["seq"] == 1
        for origin, name, replicas in (("THREE", "ONE", 1), ("ONE", "AGAIN", 3)):
            snapshot = await take_snapshot(js, origin)
            info = await restore(js, snapshot.archive, snapshot, name=name, subjects=[], num_replicas=replicas)
            assert (len(info["cluster"].get("replicas", [])), info["state"]["messages"]) == (replicas - 1, 1)
            consumer = await js.api(f"CONSUMER.INFO.{name}.C")
            assert (consumer["config"]["num_replicas"], consumer["num_pending"]) == (0, 1)


@pytest.mark.parametrize("loses_restorer", [True, False])
async def test_interrupted_restore_is_answered_and_leaves_no_stream(tmp_path: Path, loses_restorer: bool) -> None:
    """The meta leader runs the restore. Either it is killed, or both other nodes are killed and return."""
    archive = encode_archive({f"C{number}": encode_consumer(number) for number in range(20_000)}, ["S.0.0"])
    async with jetstream_cluster(tmp_path, more="http: 127.0.0.1:-1") as cluster:
        await cluster.wait_for_all_peers()
        restorer = (await get(cluster.servers["n1"], "/jsz")).json()["meta_cluster"]["leader"]
        others = [name for name in cluster.names if name != restorer]
        via, killed = (others[0], [restorer]) if loses_restorer else (restorer, others)
        async with cluster.client(via) as js, cluster.client(via) as watching:
            await upload_archive(js, archive)

            async def has_messages() -> bool:
                return bool((await get(cluster.servers[via], "/jsz")).json()["messages"])

            await eventually(has_messages, within_s=60)
            await cluster.kill(*killed)
            error = (await js.client.expect_message(within_s=60)).json()["error"]
            assert (error["err_code"], "the restore was aborted" in error["description"]) == (10008, True)
            await cluster.start(*killed)

            async def is_gone() -> bool:
                return (await watching.try_api("STREAM.NAMES")).get("total") == 0

            await eventually(is_gone, within_s=60)
