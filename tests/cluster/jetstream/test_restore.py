"""Restoring a backup with another replica count."""

from __future__ import annotations

from pathlib import Path

from tests.conformance.jetstream.test_snapshots import restore, take_snapshot
from tests.kit.jetstream_clusters import jetstream_cluster


async def test_restore_changes_replica_count(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("THREE", num_replicas=3)
        await js.create_consumer("THREE", "C", num_replicas=3)
        assert (await js.publish("THREE.a"))["seq"] == 1
        for origin, name, replicas in (("THREE", "ONE", 1), ("ONE", "AGAIN", 3)):
            snapshot = await take_snapshot(js, origin)
            info = await restore(js, snapshot.archive, snapshot, name=name, subjects=[], num_replicas=replicas)
            assert (len(info["cluster"].get("replicas", [])), info["state"]["messages"]) == (replicas - 1, 1)
            consumer = await js.api(f"CONSUMER.INFO.{name}.C")
            assert (consumer["config"]["num_replicas"], consumer["num_pending"]) == (0, 1)
