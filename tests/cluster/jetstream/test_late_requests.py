"""A change runs in the term that it was sent to, and in its place among the waiting messages of its connection."""

import json
import os
import signal

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster
from tests.kit.monitoring import get

TAGS = {name: name for name in ("n1", "n2", "n3")}


async def until_done(js, call, **params):
    return await eventually(lambda: js.try_api(call, within_s=1.0, **params), within_s=CONVERGE_TIMEOUT_S, what=call)


async def collect_responses(js, replies):
    """Return the decoded responses to these requests, in the order of the requests."""
    responses = {}
    while len(responses) < len(replies):
        message = await js.client.expect_message(within_s=CONVERGE_TIMEOUT_S)
        if message.subject in replies:
            responses[message.subject] = message.json()
    return [responses[reply] for reply in replies]


@pytest.mark.parametrize("paused", ["node", "nf-jetstream"])
async def test_paused_leader_passes_no_old_change_to_its_successor(tmp_path, paused):
    async with jetstream_cluster(tmp_path, tags=TAGS, more="http: 127.0.0.1:-1") as cluster:
        leader = (await get(cluster.servers["n1"], "/jsz")).json()["meta_cluster"]["leader"]
        via = next(name for name in cluster.names if name != leader)
        elsewhere = {"placement": {"tags": [via]}}
        async with cluster.client(via) as js, cluster.client(via) as impatient:
            await js.create_stream("DELETED", **elsewhere)
            await js.create_stream("UPDATED", **elsewhere)
            await js.create_stream("PURGED", num_replicas=3)
            await js.create_consumer("PURGED", "C")
            await cluster.transfer_leadership("PURGED", to=leader, via=via)
            server = cluster.servers[leader]
            for pid in server.descendants() if paused == "node" else [server.role_pid(paused)]:
                os.kill(pid, signal.SIGSTOP)
            limited = {"name": "UPDATED", "subjects": ["UPDATED.>"], "max_msgs": 1, **elsewhere}
            replies = [
                await impatient.send("$JS.API.STREAM.PURGE.PURGED"),
                await impatient.send("$JS.API.CONSUMER.DELETE.PURGED.C"),
                await impatient.send("$JS.API.STREAM.DELETE.DELETED"),
                await impatient.send("$JS.API.STREAM.UPDATE.UPDATED", json.dumps(limited).encode()),
            ]
            await impatient.client.ping_pong()
            await cluster.wait_for_new_leader("PURGED", via=via, excluding=[leader])
            await until_done(js, "STREAM.NAMES")
            for stream in ("PURGED", "DELETED", "UPDATED") * 2:
                await js.publish(f"{stream}.new")

            cluster.resume(leader)
            errors = [
                response.get("error", {}).get("err_code") for response in await collect_responses(impatient, replies)
            ]
            assert errors == [10008] * len(replies)
            for stream in ("PURGED", "DELETED", "UPDATED"):
                assert (await until_done(js, f"STREAM.INFO.{stream}"))["state"]["messages"] == 2
            await js.api("CONSUMER.INFO.PURGED.C")


async def test_changes_that_wait_for_an_election_precede_later_publishes(tmp_path):
    async with jetstream_cluster(tmp_path, more="http: 127.0.0.1:-1") as cluster, cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        await cluster.transfer_leadership("S", to="n3", via="n1")
        await js.publish("S.old")
        # The election cannot end while the follower is paused.
        cluster.pause("n2")
        await cluster.kill("n3")

        async def has_lost_routes():
            return "n3" not in {
                route["remote_name"] for route in (await get(cluster.servers["n1"], "/routez")).json()["routes"]
            }

        await eventually(has_lost_routes)
        consumer = {
            "stream_name": "S",
            "config": {"durable_name": "C", "deliver_policy": "new", "ack_policy": "explicit"},
        }
        replies = [
            await js.send("S.purged"),
            await js.send("$JS.API.STREAM.PURGE.S"),
            await js.send("S.kept"),
            await js.send("$JS.API.CONSUMER.CREATE.S.C", json.dumps(consumer).encode()),
            await js.send("S.delivered"),
        ]
        await js.client.ping_pong()
        cluster.resume("n2")
        responses = await collect_responses(js, replies)
        assert [response.get("error") for response in responses] == [None] * len(replies)
        assert responses[1]["purged"] == 2
        assert (await js.state("S"))["messages"] == 2
        assert (await js.api("CONSUMER.INFO.S.C"))["num_pending"] == 1
