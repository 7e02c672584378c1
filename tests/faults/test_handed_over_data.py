"""Data is durable in its new place before it leaves the old one, whatever sync interval a stream or a node has.

Each test cuts the power of the new place as soon as the old place has given the data up.
"""

import itertools

import pytest

from tests.kit.dead_letters import create_streams, read_payloads, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import jetstream_cluster
from tests.kit.mqtt import mqtt_block
from tests.kit.raw_mqtt import field, packet, raw_mqtt
from tests.operations.backup.commands import ACCOUNTS, Commands

NODE_INTERVAL = 'sync_interval: "2m"'
STREAM_INTERVAL = {"natsfleet.sync_interval": "2m"}
PAYLOADS = [b"%d" % number for number in range(5)]
BURST = 1000
"""So many messages make an origin ask for an ack at once, and not with its next heartbeat."""


def tagged_cluster(directory, node_setting, *, count=3, more=""):
    tags = {"n1": "n1", "n2": "n2, others", "n3": "others", "n4": "others"}
    return jetstream_cluster(directory, count=count, jetstream=node_setting, more=more, tags=tags, power_may_fail=True)


def on(tag):
    return {"placement": {"tags": [tag]}}


async def fill(js, stream):
    await js.wait_for_stream_interest(f"{stream}.a")
    for payload in PAYLOADS:
        assert "seq" in await js.publish(f"{stream}.a", payload)


async def cut_power(cluster, *names):
    await cluster.kill(*names)
    for name in names:
        cluster.power[name].cut_power()


async def restart_and_read(cluster, stream):
    await cluster.start(*(name for name in cluster.names if name not in cluster.servers))
    await cluster.wait_for_new_leader(stream, via="n1", excluding=())
    async with cluster.client("n1") as js:
        return await read_payloads(js, stream)


@pytest.mark.parametrize("node_setting", ["", NODE_INTERVAL], ids=["streams", "nodes"])
async def test_copies_are_durable_before_their_origins_remove_messages(node_setting, tmp_path):
    weak = {} if node_setting else {"metadata": STREAM_INTERVAL}
    copies = {
        "SOURCE": ("QUEUE", "workqueue", {"sources": [{"name": "QUEUE"}], **on("n2")}),
        "MIRROR": ("INTEREST", "interest", {"mirror": {"name": "INTEREST"}, "num_replicas": 3, **on("others")}),
    }
    async with tagged_cluster(tmp_path, node_setting, count=4) as cluster, cluster.client("n1") as js:
        for name, (origin, retention, config) in copies.items():
            await js.create_stream_when_ready(origin, retention=retention, **on("n1"))
            await js.create_stream_when_ready(name, subjects=[], **config, **weak)

        async def have_consumers():
            return all([(await js.state(origin))["consumer_count"] for origin, _, _ in copies.values()])

        await eventually(have_consumers, within_s=30)
        for origin, _, _ in copies.values():
            await js.wait_for_stream_interest(f"{origin}.a")
        for _, (origin, _, _) in itertools.product(range(BURST), copies.values()):
            await js.client.publish(f"{origin}.a")

        async def have_removed():
            states = [await js.state(origin) for origin, _, _ in copies.values()]
            return all(state["last_seq"] == BURST > state["messages"] for state in states)

        await eventually(have_removed, within_s=30)
        await cut_power(cluster, "n2", "n3", "n4")
        await cluster.start("n2", "n3", "n4")
        for name in copies:
            await js.wait_for_messages(name, BURST, within_s=60)


async def test_dead_letter_is_durable_before_its_origin_removes_it(tmp_path):
    async with tagged_cluster(tmp_path, NODE_INTERVAL) as cluster:
        async with cluster.client("n1") as js:
            await create_streams(js, target=on("n2"), **on("n1"))
            await js.wait_for_stream_interest("JOBS.a")
            await js.publish("JOBS.a", b"job")
            await js.wait_for_consumer_interest("JOBS", "C")
            await respond(js, b"+TERM")
            await js.wait_for_messages("JOBS", 0)
        await cut_power(cluster, "n2")
        assert await restart_and_read(cluster, "DEAD") == [b"job"]


async def test_will_is_durable_before_its_session_forgets_it(tmp_path):
    async with tagged_cluster(tmp_path, NODE_INTERVAL, more=mqtt_block("stream_replicas: 1")) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("$MQTT_rmsgs", subjects=["$MQTT.rmsgs.>"], **on("n2"))
            await js.create_stream_when_ready("$MQTT_sessions", subjects=["$MQTT.sessions.x.>"], **on("n1"))
            await js.client.subscribe("$MQTT.sessions.x.state.>", sid="records")
            async with raw_mqtt(cluster.servers["n1"]) as device:
                retained_will = bytes([4, 0b0010_1110, 0, 0])
                await device.send(packet(0x10, field("MQTT") + retained_will + field("d") + field("w") + field("gone")))
                await device.next_packet()
            while (await js.client.expect_message()).payload:  # until the session's record is deleted
                pass
        await cut_power(cluster, "n2")
        assert await restart_and_read(cluster, "$MQTT_rmsgs") == [b"gone"]


async def test_moved_stream_is_durable_before_its_old_replica_is_removed(tmp_path):
    async with tagged_cluster(tmp_path, NODE_INTERVAL) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", metadata=STREAM_INTERVAL, **on("n1"))
            await fill(js, "S")
            await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], metadata=STREAM_INTERVAL, **on("n2"))
        await cluster.wait_for_new_leader("S", via="n1", excluding=["n1"])
        await cluster.wait_caught_up("S", via="n1", count=1)
        await cut_power(cluster, "n2")
        assert await restart_and_read(cluster, "S") == PAYLOADS


async def test_replacement_is_durable_before_the_live_stream_is_deleted(tmp_path):
    async with tagged_cluster(tmp_path, NODE_INTERVAL, more=ACCOUNTS + "no_auth_user: app") as cluster:
        commands = Commands(tmp_path, cluster.servers["n1"])
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", metadata=STREAM_INTERVAL, **on("n2"))
            await fill(js, "S")
        await commands.run("backup")
        await commands.run("restore", "--replace")
        await cut_power(cluster, "n2")
        assert await restart_and_read(cluster, "S") == PAYLOADS
