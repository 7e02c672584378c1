"""A new replica applies each entry under the configuration that the stream had at that entry."""

from __future__ import annotations

from pathlib import Path

from tests.kit.jetstream_clusters import jetstream_cluster


async def test_new_replica_keeps_messages_that_the_current_limits_reject(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        created = await js.create_stream("S")
        first = created["cluster"]["leader"]
        async with cluster.client(first) as local:
            assert (await local.publish("S.a", b"large"))["seq"] == 1
        await js.api("STREAM.UPDATE.S", **created["config"] | {"num_replicas": 3, "max_msg_size": 1})
        await cluster.wait_caught_up("S", via="n1")
        await cluster.transfer_leadership("S", to=next(name for name in cluster.names if name != first), via="n1")
        assert (await js.state("S"))["messages"] == 1
