"""A slow change to one account's streams keeps no account from creating a stream."""

import json

from tests.cluster.jetstream.two_accounts import ACCOUNTS, TAGS, find_meta_leader_and_follower
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.simulator.scenarios import simulated, simulated_cluster


@simulated
async def test_update_that_waits_for_a_dead_leader_lets_others_create():
    async with simulated_cluster(more=ACCOUNTS, tags=TAGS) as cluster:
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
