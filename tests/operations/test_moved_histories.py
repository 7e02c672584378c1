"""A stream keeps its history when `natsfleet migrate` or `natsfleet store export` moves it."""

import json
import struct
import time
from base64 import b64decode

import msgspec
import trio

from natsfleet.shared.backup.archive import encode_entry
from natsfleet.shared.backup.requests import Fragment, ImportBatch, Piece
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from tests.durability.test_disaster_recovery import run_procedure
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import JetStreamCluster
from tests.kit.ports import free_ports
from tests.kit.servers import find_natsfleet
from tests.kit.tools import Tool
from tests.operations.samples import HOUR_NS, url


async def fill(origin, copy, stream):
    """Without its first message, timestamps cannot tell the moved stream from a new one."""
    for _ in range(3):
        await origin.publish(f"{stream}.old")
    await copy.wait_for_messages("ALL", 3)
    await origin.api(f"STREAM.MSG.DELETE.{stream}", seq=1, no_erase=True)


async def check_nothing_is_copied_twice(origin, copy, stream):
    await origin.publish(f"{stream}.new")
    found = await eventually(lambda: copy.try_api("STREAM.MSG.GET.ALL", last_by_subj=f"{stream}.new"), within_s=40)
    assert found["message"]["seq"] == 4


async def test_source_continues_with_an_origin_that_has_migrated(fleet, tmp_path):
    (port,) = free_ports(1)
    remote = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{port}" }}] }}\n'
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + f'leafnodes {{ listen: "127.0.0.1:{port}" }}\n')
    fleet.start("old", fleet.jetstream("old", "domain: shop") + remote)
    fleet.start("new", fleet.jetstream("new", "domain: shop"))
    async with jetstream_client(fleet["hub"]) as hub:
        async with jetstream_client(fleet["old"]) as old:
            await old.create_stream("LOG")
            await hub.create_stream("ALL", sources=[{"name": "LOG", "external": {"api": "$JS.shop.API"}}])
            await fill(old, hub, "LOG")
        arguments = ["migrate", "--from", url(fleet["old"]), "--to", url(fleet["new"]), "--ack-wait=0"]
        await Tool(find_natsfleet(), home=tmp_path, base_args=arguments).run()
        fleet.kill("old")
        fleet.kill("new")
        fleet.start("new", fleet.jetstream("new", "domain: shop") + remote)
        async with jetstream_client(fleet["new"]) as new:
            await new.wait_for_messages("LOG", 2)
            await check_nothing_is_copied_twice(new, hub, "LOG")


async def test_source_continues_with_an_origin_that_is_restored_from_a_stopped_node(fleet):
    cluster = JetStreamCluster(fleet, 1).start()
    await cluster.wait_ready()
    async with cluster.client() as js:
        await js.create_stream("ORDERS")
        await js.create_stream("ALL", sources=[{"name": "ORDERS"}])
        await fill(js, js, "ORDERS")
    fleet.kill("n1")
    await run_procedure("Export the streams of a stopped node", cluster, JS_KEY="")
    await cluster.start().wait_ready()
    async with cluster.client() as js:
        await js.api("STREAM.DELETE.ORDERS")
        await run_procedure("Restore an exported stream", cluster)
        await check_nothing_is_copied_twice(js, js, "ORDERS")


async def read_head(js, stream):
    request = json.dumps({"view": "consumers", "max_payload": 1 << 20}).encode()
    response = await js.request(f"$JS.API.STREAM.EXPORT.{stream}", request)
    return json.loads(msgspec.msgpack.decode(response.payload, type=Piece).data)


async def migrate(fleet, home, *flags):
    arguments = ["migrate", "--from", url(fleet["old"]), "--to", url(fleet["new"]), "--ack-wait=0", *flags]
    await Tool(find_natsfleet(), home=home, base_args=arguments).run()


async def test_stream_that_copies_during_the_cut_over_keeps_its_history(fleet, tmp_path):
    async def read_first_epoch(js):
        return b64decode((await read_head(js, "LOG"))["history"])[1:9]

    async def feed(js):
        while True:
            for key in ("a", "b", "b"):
                await js.publish(f"FEED.{key}")

    for name in ("old", "new"):
        fleet.start(name, fleet.jetstream(name))
    async with jetstream_client(fleet["old"]) as old, jetstream_client(fleet["old"]) as publisher:
        await old.create_stream("FEED")
        await old.create_stream("LOG", sources=[{"name": "FEED"}], max_msgs_per_subject=20)
        await old.publish("FEED.kept")
        await old.wait_for_messages("LOG", 1)
        epoch = await read_first_epoch(old)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(feed, publisher)
            await migrate(fleet, tmp_path, "--stream=LOG")
            nursery.cancel_scope.cancel()
    async with jetstream_client(fleet["new"]) as new:
        assert len(epoch) == 8 and await read_first_epoch(new) == epoch


async def test_schedule_keeps_its_due_time_in_a_migration(fleet, tmp_path):
    """The schedule is a day old and has no copy in the stream, so its messages do not tell when it is due."""
    headers = b"NATS/1.0\r\nNats-Schedule: @every 1h\r\nNats-Schedule-Target: S.fired\r\n\r\n"
    entry = encode_entry("S.timer", b"", seq=1, time_ns=time.time_ns() - 24 * HOUR_NS, headers=headers)
    due_time = b"\x02" + struct.pack("<qQ", time.time_ns() + HOUR_NS // 2, 1)
    batch = msgspec.msgpack.encode(ImportBatch(entry, supplements=[due_time]))
    for name in ("old", "new"):
        fleet.start(name, fleet.jetstream(name))
    async with jetstream_client(fleet["old"]) as old, jetstream_client(fleet["new"]) as new:
        config = {"subjects": ["S.>"], "allow_msg_schedules": True}
        await old.create_stream("S", metadata={STAGED_KEY: "test"}, **config)
        await old.request("$JS.API.STREAM.IMPORT.S", msgspec.msgpack.encode(Fragment(0, len(batch), batch)))
        await old.api("STREAM.UPDATE.S", name="S", **config)
        await migrate(fleet, tmp_path)
        for js in (old, new):
            assert [b64decode(each) for each in (await read_head(js, "S"))["supplements"]] == [due_time]
