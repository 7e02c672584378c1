"""A site's mirror of a bucket follows removals and restores, and copies rely on their origin's history instead of clocks."""

import itertools
import json
import math
from contextlib import asynccontextmanager

import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.simulator.buckets import read_bucket
from tests.simulator.edge import read_stream
from tests.simulator.scenarios import simulated, simulated_cluster, simulated_hub

WAIT_S = 90
BUCKET = {"max_msgs_per_subject": 1, "allow_direct": True, "discard": "new", "allow_rollup_hdrs": True}


async def expect_bucket(node, expected, bucket="settings"):
    async def is_equal():
        return await read_bucket(node, bucket) == expected

    await eventually(is_equal, within_s=WAIT_S, poll_s=0.25, what=f"{bucket} to be {expected}")


async def put(js, bucket="settings", **values):
    for key, value in values.items():
        assert "seq" in await js.publish(f"$KV.{bucket}.{key}", value.encode())


async def purge(js, key, bucket="settings"):
    await js.api(f"STREAM.PURGE.KV_{bucket}", filter=f"$KV.{bucket}.{key}")


async def create_mirror(js, name, origin, **config):
    await js.api(f"STREAM.CREATE.{name}", name=name, mirror={"name": origin}, **config)


@asynccontextmanager
async def watch(node, stream, subject, **start):
    """Yield a function that returns the subject, headers and payload of the next update, and checks its numbering."""
    async with jetstream_client(node) as js:
        await js.client.subscribe("watcher", sid="watcher")
        config = {"deliver_subject": "watcher", "deliver_policy": "new", "ack_policy": "none", "mem_storage": True}
        await js.api(
            f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config | start | {"filter_subject": subject}
        )
        sender, updates = trio.open_memory_channel(math.inf)

        async def read():
            for consumer_seq in itertools.count(1):
                message = await js.client.expect_message(within_s=WAIT_S)
                assert int(message.reply.split(".")[-3]) == consumer_seq
                sender.send_nowait((message.subject, message.header, message.payload))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            yield updates.receive
            nursery.cancel_scope.cancel()


@simulated
async def test_site_follows_removals_during_an_outage_and_tells_its_watcher():
    async with simulated_hub(count=3) as cluster, cluster.client("n1") as js:
        site = cluster.hub.sites["s1"]
        await put(js, milk="200", voucher="valid", bread="90")
        await expect_bucket(site, {"milk": "200", "voucher": "valid", "bread": "90"})
        async with watch(site, "KV_settings", "$KV.settings.>") as next_update:
            with site.cut_off():
                site.lose_connection()
                await put(js, voucher="spent", bread="95")
                await purge(js, "voucher")
            assert await next_update() == ("$KV.settings.bread", b"", b"95")
            subject, headers, _ = await next_update()
            assert (subject, b"KV-Operation: DEL" in headers) == ("$KV.settings.voucher", True)
        await expect_bucket(site, {"milk": "200", "bread": "95"})
        await js.api("STREAM.PURGE.KV_settings")
        await expect_bucket(site, {})


@simulated
async def test_site_is_rebuilt_after_a_restore_and_shows_no_part_of_its_bucket():
    async with simulated_hub() as cluster, cluster.client("n1") as js:
        site, kept = cluster.hub.sites["s1"], {f"k{number}": f"{number}" * 300 for number in range(40)}
        await put(js, **kept, milk="200")
        await cluster.hub.back_up()
        await purge(js, "k7")
        await put(js, milk="0", mistake="1")
        before = {key: value for key, value in kept.items() if key != "k7"} | {"milk": "0", "mistake": "1"}
        await expect_bucket(site, before)
        async with watch(site, "KV_settings", "$KV.settings.>") as next_update:
            site.limit_bandwidth(2000)
            await cluster.hub.restore(["KV_settings"])
            seen = []

            async def is_restored():
                seen.append(await read_bucket(site, "settings"))
                assert seen[-1] in (before, kept | {"milk": "200"})
                return seen[-1] != before

            await eventually(is_restored, within_s=WAIT_S, poll_s=0.1)
            assert before in seen
            updates = {subject: payload for subject, _, payload in [await next_update() for _ in range(len(kept) + 2)]}
            assert (updates["$KV.settings.milk"], updates["$KV.settings.mistake"]) == (b"200", b"")
            await put(js, milk="300")
            assert await next_update() == ("$KV.settings.milk", b"", b"300")


@simulated
async def test_mirror_in_a_cluster_converges_across_leader_changes_and_a_new_origin():
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        node, origin = cluster.fleet["n1"], {"subjects": ["$KV.a.>"], "num_replicas": 3, **BUCKET}
        await js.create_stream("KV_a", **origin)
        await create_mirror(js, "KV_b", "KV_a", num_replicas=3, **BUCKET)
        await put(js, "a", one="1", two="2", three="3")
        await expect_bucket(node, {"one": "1", "two": "2", "three": "3"}, "b")
        for stream, key, left in (("KV_a", "two", {"one": "1", "three": "3"}), ("KV_b", "three", {"one": "1"})):
            await js.api(f"STREAM.LEADER.STEPDOWN.{stream}")
            await purge(js, key, "a")
            await expect_bucket(node, left, "b")
        await js.api("STREAM.DELETE.KV_a")
        await js.create_stream("KV_a", **origin)
        await put(js, "a", new="4")
        await expect_bucket(node, {"new": "4"}, "b")
        assert "error" not in (await js.api("STREAM.INFO.KV_b"))["mirror"]


@simulated
async def test_full_mirror_of_an_object_store_gets_the_room_that_its_origin_has_made():
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        limits = {"max_bytes": 4_000_000, "discard": "new"}
        await js.create_stream("OBJ_a", subjects=["$O.a.>"], **limits)
        await create_mirror(js, "OBJ_b", "OBJ_a", **limits)
        await js.publish("$O.a.M.b2xk", b'{"name": "old", "size": 9}')
        for name, last_seq in (("old", 8), ("new", 15)):
            await js.api("STREAM.PURGE.OBJ_a", filter="$O.a.C.old")
            for _ in range(7):
                assert "seq" in await js.publish(f"$O.a.C.{name}", bytes(500_000))

            async def has_chunks(last_seq=last_seq):
                state = await js.state("OBJ_b")
                return (state["messages"], state["last_seq"]) == (8, last_seq)

            await eventually(has_chunks, within_s=WAIT_S, poll_s=0.25)
        async with watch(cluster.fleet["n1"], "OBJ_b", "$O.a.>") as next_update:
            await js.api("STREAM.PURGE.OBJ_a")
            subject, _, info = await next_update()
            assert subject == "$O.a.M.b2xk"
            assert json.loads(info) == {
                "name": "old",
                "bucket": "a",
                "nuid": "",
                "size": 0,
                "chunks": 0,
                "deleted": True,
            }


@simulated
async def test_source_copies_nothing_twice_from_an_origin_that_is_restored_without_its_first_message():
    """Timestamps cannot tell this origin from a new one, because all its messages are from the last minute."""
    async with simulated_hub(sites=0) as cluster, cluster.client("n1") as js:
        await js.create_stream("LOG")
        await js.api("STREAM.CREATE.ALL", name="ALL", sources=[{"name": "LOG"}], allow_direct=True)
        await create_mirror(js, "ARCHIVE", "LOG")
        for payload in (b"1", b"2", b"3"):
            await js.publish("LOG.a", payload)
        await js.wait_for_messages("ARCHIVE", 3)
        await js.wait_for_messages("ALL", 3)
        await js.api("STREAM.MSG.DELETE.LOG", seq=1, no_erase=True)
        await cluster.hub.back_up()
        await js.publish("LOG.a", b"lost")
        await js.wait_for_messages("ARCHIVE", 4)
        await js.wait_for_messages("ALL", 4)
        await cluster.hub.restore(["LOG"])
        await js.publish("LOG.a", b"new")
        await js.wait_for_messages("ALL", 5, within_s=WAIT_S)
        copied = [message.payload for message in await read_stream(cluster.fleet["n1"], "ALL")]
        assert copied == [b"1", b"2", b"3", b"lost", b"new"]

        async def find_error():
            return (await js.api("STREAM.INFO.ARCHIVE"))["mirror"].get("error")

        assert "from sequence 4 on" in (await eventually(find_error, within_s=WAIT_S))["description"]
        assert (await js.state("ARCHIVE"))["messages"] == 4


@simulated
async def test_watcher_that_resumes_learns_of_the_keys_that_vanished_before_a_restart():
    async with simulated_cluster(count=1) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("KV_a", subjects=["$KV.a.>"], **BUCKET)
            await create_mirror(js, "KV_b", "KV_a", **BUCKET)
            await js.publish("$KV.a.other.key")
            await put(js, "a", back="1", gone="2", kept="3")
            await js.wait_for_messages("KV_b", 4)
            for key in ("other.key", "back", "gone"):
                await purge(js, key, "a")
            await js.wait_for_messages("KV_b", 1)
            await put(js, "a", back="4")
            await js.wait_for_messages("KV_b", 2)
        await cluster.stop("n1")
        await cluster.start().wait_ready()
        start = {"deliver_policy": "by_start_sequence", "opt_start_seq": 5}
        async with watch(cluster.fleet["n1"], "KV_b", "$KV.a.*", **start) as next_update:
            assert await next_update() == ("$KV.a.back", b"", b"4")
            subject, headers, _ = await next_update()
            assert (subject, b"KV-Operation: DEL" in headers) == ("$KV.a.gone", True)


@simulated
async def test_watcher_that_pulls_learns_of_a_vanished_key_and_of_a_marker_that_was_compacted_unread():
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        await js.create_stream("KV_a", subjects=["$KV.a.>"], **BUCKET)
        await create_mirror(js, "KV_b", "KV_a", **BUCKET)
        await put(js, "a", purged="1", deleted="2")
        await js.wait_for_messages("KV_b", 2)
        config = {"name": "W", "deliver_policy": "new", "ack_policy": "none", "mem_storage": True}
        await js.api("CONSUMER.CREATE.KV_b.W", stream_name="KV_b", config=config)
        await js.publish("$KV.a.deleted", b"", "KV-Operation: DEL")
        await expect_bucket(cluster.fleet["n1"], {"purged": "1"}, "b")
        await js.api("STREAM.PURGE.KV_a")
        await js.wait_for_messages("KV_b", 0)
        await js.pull("KV_b", "W", {"batch": 1, "max_bytes": 10})
        assert await js.next_status() == "409 Message Size Exceeds MaxBytes"
        await js.pull("KV_b", "W", {"batch": 3, "no_wait": True})
        for key in ("purged", "deleted"):
            marker = await js.next_delivery()
            assert (marker.subject, b"KV-Operation: DEL" in marker.header) == (f"$KV.a.{key}", True)
        assert await js.next_status() == "404 No Messages"


@simulated
async def test_mirror_of_a_bucket_refuses_removals_and_a_mirror_of_a_stream_takes_them():
    async with simulated_cluster(count=1) as cluster, cluster.client("n1") as js:
        await js.create_stream("KV_a", subjects=["$KV.a.>"], **BUCKET)
        await create_mirror(js, "KV_b", "KV_a", **BUCKET)
        await js.create_stream("LOG")
        await create_mirror(js, "ARCHIVE", "LOG")
        await put(js, "a", kept="1")
        await js.publish("LOG.a")
        await js.wait_for_messages("KV_b", 1)
        await js.wait_for_messages("ARCHIVE", 1)
        assert "mirrors the bucket KV_a" in await js.expect_api_error("STREAM.PURGE.KV_b", 10110)
        assert "mirrors the bucket KV_a" in await js.expect_api_error("STREAM.MSG.DELETE.KV_b", 10057, seq=1)
        assert (await js.state("KV_b"))["messages"] == 1
        assert (await js.api("STREAM.PURGE.ARCHIVE"))["purged"] == 1
