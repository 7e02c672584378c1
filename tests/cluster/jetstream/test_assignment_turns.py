"""A slow change to one account's streams keeps no account from creating a stream."""

import json

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster

ACCOUNTS = """
accounts {
  A { jetstream: enabled, users: [{user: a, password: a}] }
  B { jetstream: enabled, users: [{user: b, password: b}] }
  SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS, no_auth_user: a
"""
TAGS = {name: name for name in ("n1", "n2", "n3")}


async def find_meta_leader_and_follower(cluster):
    async with cluster.client("n1") as js:
        await js.create_stream_when_ready("FIRST", num_replicas=3)
    async with jetstream_client(cluster.servers["n1"], "sys") as system:
        reply = await system.request("$SYS.REQ.SERVER.PING.JSZ", b'{"leader_only": true}')
    leader = reply.json()["server"]["name"]
    return leader, next(name for name in cluster.names if name != leader)


async def test_update_that_waits_for_a_dead_leader_lets_others_create(tmp_path):
    async with jetstream_cluster(tmp_path, more=ACCOUNTS, tags=TAGS) as cluster:
        leader, host = await find_meta_leader_and_follower(cluster)
        config = {"name": "S", "subjects": ["S.>"], "placement": {"tags": [host]}}
        async with cluster.client(leader) as js, jetstream_client(cluster.servers[leader], "b") as other:
            await js.api("STREAM.CREATE.S", **config)
            cluster.pause(host)
            update = json.dumps({**config, "consumer_limits": {"max_ack_pending": 5}}).encode()
            await js.send("$JS.API.STREAM.UPDATE.S", update)
            await js.api("STREAM.NAMES")

            await other.create_stream("T", placement={"tags": [leader]})

            creation = json.dumps({"name": "T", "placement": {"tags": [leader]}}).encode()
            reply = await js.send("$JS.API.STREAM.CREATE.T", creation)
            assert (await js.client.expect_message()).subject == reply, "the update was answered before the creations"

            await js.client.expect_message(within_s=30)

            async def is_offline():
                await js.send("$JS.API.STREAM.UPDATE.S", json.dumps(config).encode())
                return (await js.client.expect_message(within_s=30)).json()["error"]["err_code"] == 10118

            await eventually(is_offline, what="the host to count as offline")
            await js.expect_api_error("STREAM.UPDATE.S", 10118, **config, consumer_limits={"max_ack_pending": 5})
            cluster.resume(host)


async def test_no_consumer_slips_past_new_consumer_limits(tmp_path):
    async with jetstream_cluster(tmp_path, more=ACCOUNTS, tags=TAGS) as cluster:
        leader, host = await find_meta_leader_and_follower(cluster)
        async with cluster.client(leader) as updater, cluster.client(host) as js:
            for number in range(20):
                config = {"name": f"S{number}", "placement": {"tags": [host]}}
                await updater.api(f"STREAM.CREATE.S{number}", **config)
                update = json.dumps({**config, "consumer_limits": {"max_ack_pending": 100}}).encode()
                await updater.send(f"$JS.API.STREAM.UPDATE.S{number}", update)
                # Each round trip shifts the creation a little within the update.
                for _ in range(number % 5):
                    await js.api(f"CONSUMER.NAMES.S{number}")
                consumer = {"durable_name": "C", "ack_policy": "explicit", "max_ack_pending": 500}
                created = await js.api_unchecked(
                    f"CONSUMER.CREATE.S{number}.C", stream_name=f"S{number}", config=consumer
                )
                updated = (await updater.client.expect_message()).json()
                assert ("error" in created) != ("error" in updated), (created, updated)


async def test_purge_deletes_all_streams_of_only_that_account(tmp_path):
    count = 150
    async with (
        jetstream_cluster(tmp_path, more=ACCOUNTS) as cluster,
        cluster.client("n1") as js,
        jetstream_client(cluster.servers["n2"], "b") as other,
        jetstream_client(cluster.servers["n3"], "sys") as system,
    ):
        await other.create_stream_when_ready("S0", num_replicas=3)
        await other.publish("S0.a")
        for number in range(count):
            await js.send(f"$JS.API.STREAM.CREATE.S{number}", json.dumps({"name": f"S{number}"}).encode())
        for _ in range(count):
            assert "error" not in (await js.client.expect_message(within_s=60)).json()

        await system.send("$JS.API.ACCOUNT.PURGE.A")
        assert (await system.client.expect_message(within_s=60)).json()["initiated"]

        async def is_empty():
            return (await js.api("STREAM.NAMES"))["total"] == 0

        await eventually(is_empty, what="the streams to be deleted")
        assert (await other.state("S0"))["messages"] == 1
