"""A new replica applies each entry under the configuration that the stream had at that entry."""

from __future__ import annotations

from tests.kit.jetstream_clusters import JetStreamCluster


async def test_new_replica_keeps_messages_that_the_current_limits_reject(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        created = await js.create_stream("S")
        first = created["cluster"]["leader"]
        async with shared_cluster.client(first) as local:
            assert (await local.publish("S.a", b"large"))["seq"] == 1
        await js.api("STREAM.UPDATE.S", **created["config"] | {"num_replicas": 3, "max_msg_size": 1})
        await shared_cluster.wait_caught_up("S", via="n1")
        await shared_cluster.transfer_leadership(
            "S", to=next(name for name in shared_cluster.names if name != first), via="n1"
        )
        assert (await js.state("S"))["messages"] == 1
