"""The first messages of a watcher have each key once, however many of them are overwritten before their delivery."""

import json

import pytest

from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.simulator.scenarios import simulated, simulated_cluster

LISTING = {
    "deliver_subject": "watch",
    "deliver_policy": "last_per_subject",
    "filter_subject": "S.>",
    "ack_policy": "none",
    "flow_control": True,
    "idle_heartbeat": 60 * 10**9,
    "headers_only": True,
}


async def write(js, keys, value=b"v"):
    await js.client.send(b"".join(b"PUB S.%d %d\r\n%b\r\n" % (key, len(value), value) for key in keys[:-1]))
    assert "seq" in await js.publish(f"S.{keys[-1]}", value)


async def list_keys(js, count):
    """Stop after the number of messages that were pending at first, as client libraries do."""
    await js.client.send(b"SUB watch 99\r\n")
    keys = []
    while len(keys) < count:
        message = await js.client.expect_message()
        if message.subject != "watch":
            keys.append(int(message.subject.removeprefix("S.")))
        elif message.reply:
            await js.client.send(b"PUB %s 0\r\n\r\n" % message.reply.encode())
    return keys


async def test_listing_has_every_key_after_very_many_overwrites(fleet):
    keys = list(range(66_000))
    await JetStreamCluster(fleet, 1).start().wait_healthy()
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream_when_ready("S", max_msgs_per_subject=1, storage="memory")
        await write(js, keys)
        assert (await js.create_consumer("S", "C", **LISTING))["num_pending"] == len(keys)
        await write(js, keys[::-1])
        assert await list_keys(js, len(keys)) == keys


@pytest.mark.parametrize("storage", ["file", "memory"])
@simulated
async def test_listing_has_the_keys_whose_old_records_are_freed(storage):
    keys = list(range(20))
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", max_msgs_per_subject=1, storage=storage)
        for key in keys:
            await write(js, [key], bytes(900_000))
        await js.create_consumer("S", "C", **LISTING)
        await write(js, [len(keys)])
        await write(js, keys[:-1])
        await js.api("STREAM.INFO.S")
        assert await list_keys(js, len(keys)) == keys


@simulated
async def test_listing_has_the_keys_that_were_overwritten_before_a_restart():
    keys = [0, 1, 2]
    async with simulated_cluster(tags={"n1": "n1"}) as cluster, cluster.client("n2") as js:
        await js.create_stream_when_ready("S", max_msgs_per_subject=2, placement={"tags": ["n1"]})
        await js.wait_for_stream_interest("S.0")
        await write(js, keys)
        await js.create_consumer("S", "C", **LISTING)
        await write(js, [0, 0, 1, 1])
        await cluster.stop("n1")
        await cluster.start("n1").wait_ready()
        assert await list_keys(js, len(keys)) == keys


@pytest.mark.parametrize("storage", ["file", "memory"])
@simulated
async def test_watcher_of_values_ends_with_an_error_at_a_freed_record_and_cannot_resume(storage):
    keys = list(range(20))
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", max_msgs_per_subject=1, storage=storage)
        for key in keys:
            await write(js, [key], bytes(900_000))
        watcher = {**LISTING, "name": "C", "headers_only": False, "inactive_threshold": 10**11}
        await js.api("CONSUMER.CREATE.S.C", stream_name="S", config=watcher)
        await write(js, keys[:-1])
        await js.api("STREAM.INFO.S")
        await js.client.send(b"SUB watch 99\r\n")
        assert b"409 Listed Value Was Overwritten" in (await js.client.expect_message()).header
        await js.client.send(b"UNSUB 99\r\n")
        resumed = {**watcher, "name": "D", "deliver_policy": "by_start_sequence", "opt_start_seq": 1}
        assert "cannot resume" in await js.expect_api_error(
            "CONSUMER.CREATE.S.D", 10012, stream_name="S", config=resumed
        )

        async def is_deleted():
            return not (await js.api("CONSUMER.NAMES.S"))["consumers"]

        await eventually(is_deleted, within_s=5)


@simulated
async def test_new_leader_lists_a_key_that_was_being_overwritten_when_the_watcher_started():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", max_msgs_per_subject=1, num_replicas=3)
        await js.wait_for_stream_interest("S.0")
        for key in (0, 1):
            await write(js, [key])
        leader = (await js.api("STREAM.INFO.S"))["cluster"]["leader"]
        request = json.dumps({"stream_name": "S", "config": {"name": "C", "inactive_threshold": 10**11, **LISTING}})
        async with cluster.client(leader) as watcher:
            with cluster.isolate(leader):
                for subject in ("S.2", "S.1", "S.0"):
                    await watcher.send(subject, b"new")
                await watcher.send("$JS.API.CONSUMER.CREATE.S.C", request.encode())
                await pace(0.2, why="the leader has the request, and cannot commit")
            responses = [(await watcher.client.expect_message()).json() for _ in range(4)]
        (count,) = [each["num_pending"] for each in responses if "num_pending" in each]
        await js.api("STREAM.LEADER.STEPDOWN.S")
        await pace(3, why="another node takes over")
        assert {0, 1} <= set(await list_keys(js, count))
