"""A secure delete reaches the former replicas of its stream, and the copies of an MQTT message."""

import base64
import json

from tests.durability.test_content import files_with
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.mqtt import mqtt_block
from tests.kit.raw_mqtt import PUBACK, ack, field, packet, raw_mqtt

RETAIN = 0x01


async def test_former_replicas_keep_no_payload(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.transfer_leadership("ORDERS", to="n1", via="n1")
    await cluster.stop("n3")
    async with cluster.client() as js:
        config = (await js.api("STREAM.INFO.ORDERS"))["config"] | {"num_replicas": 1}
        await eventually(lambda: js.try_api("STREAM.UPDATE.ORDERS", **config), within_s=RECOVERY_S)
        await cluster.wait_caught_up("ORDERS", via="n1", count=1)
        await js.api("STREAM.MSG.DELETE.ORDERS", seq=7)
    assert not files_with(cluster.store("n1"), b"order 7") + files_with(cluster.store("n2"), b"order 7")
    assert files_with(cluster.store("n3"), b"order 7")
    cluster.start("n3")
    await eventually(lambda: not files_with(fleet.folder, b"order 7"), within_s=RECOVERY_S)


async def test_copies_of_an_mqtt_message_are_erased(fleet):
    # The subscriber sends its CONNECT only after the first secure delete.
    cluster = JetStreamCluster(fleet).start(more=mqtt_block("authorization { timeout: 60 }"))
    await cluster.wait_healthy()
    async with cluster.client() as js, raw_mqtt(fleet["n1"]) as publisher, raw_mqtt(fleet["n1"]) as subscriber:

        async def publish(topic, payload, flags=0):
            await publisher.send(publisher.publish_packet(topic, payload, qos=1, flags=flags))
            await publisher.expect(ack(PUBACK, 1))
            return (await js.state("M"))["last_seq"]

        async def delete(seq, payload):
            assert files_with(fleet.folder, payload)
            await js.api("STREAM.MSG.DELETE.M", seq=seq)
            assert not files_with(fleet.folder, payload)

        await js.create_stream_when_ready("M", subjects=["m.>"])
        await publisher.connect("publisher")
        await delete(await publish("m/a", b"nobody's secret"), b"nobody's secret")

        await subscriber.connect("subscriber", clean=False)
        await subscriber.subscribe("m/#", 1)
        # The stream `$MQTT_rmsgs` has removed the first one, and `$MQTT_msgs` does so at its PUBACK.
        replaced = await publish("m/a", b"replaced secret", RETAIN)
        await subscriber.send(ack(PUBACK, (await subscriber.next_publish()).id))
        await publish("m/a", b"kept value", RETAIN)
        waiting = await publish("m/b", b"waiting secret", RETAIN)
        await js.wait_for_messages("$MQTT_msgs", 2)
        await delete(replaced, b"replaced secret")
        await delete(waiting, b"waiting secret")
        for stream in ("$MQTT_msgs", "$MQTT_rmsgs"):
            assert (await js.state(stream))["messages"] == 1

        # The copies of an equal message stay for as long as that does.
        first = await publish("m/c", b"equal secret")
        second = await publish("m/c", b"equal secret")
        await js.api("STREAM.MSG.DELETE.M", seq=first)
        assert (await js.state("$MQTT_msgs"))["messages"] == 3
        await delete(second, b"equal secret")

    await cluster.kill(*cluster.names)
    await cluster.start().wait_healthy()
    async with cluster.client() as js:
        for stream, topic in (("$MQTT_msgs", "$MQTT.msgs.m.a"), ("$MQTT_rmsgs", "$MQTT.rmsgs.m.a")):
            await js.wait_for_messages(stream, 1)
            kept = await js.api(f"STREAM.MSG.GET.{stream}", last_by_subj=topic)
            assert base64.b64decode(kept["message"]["data"]) == b"kept value"


async def test_mqtt_copy_from_another_time_is_reported_and_kept(fleet):
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block())
    async with jetstream_client(fleet["n1"]) as js, raw_mqtt(fleet["n1"]) as device:
        await js.create_stream("M", subjects=["m.>"])
        await device.connect("device")
        await js.publish("$MQTT.rmsgs.m.a", b"early secret")
        await pace(5.1, why="the copy must be too old to be matched by its time")
        for _ in range(2):
            await js.publish("m.a", b"early secret", "Nmqtt-Pub: 0", "Nmqtt-Retain: 1")
        await js.api("STREAM.MSG.DELETE.M", seq=1)
        error = await js.expect_api_error("STREAM.MSG.DELETE.M", 10057, seq=2)
        assert "message 1 of $MQTT_rmsgs has the same payload" in error
        await js.api("STREAM.MSG.DELETE.$MQTT_rmsgs", seq=1)
    assert not files_with(fleet.folder, b"early secret")


async def test_will_is_erased_from_the_records_of_its_session(fleet):
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block())
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("M", subjects=["m.>"])
        async with raw_mqtt(fleet["n1"]) as device:
            persistent_with_will = bytes([4, 0b0000_0100, 0, 0])
            connect = field("MQTT") + persistent_with_will + field("d") + field("m/a") + field("last secret")
            await device.send(packet(0x10, connect))
            await device.next_packet()
            record = (await js.api("STREAM.MSG.GET.$MQTT_sessions", last_by_subj="$MQTT.sessions.*.state.*"))["message"]
        state = json.loads(base64.b64decode(record["data"]))
        await js.wait_for_messages("M", 1)
        assert files_with(fleet.folder, state["will"].encode())
        await js.api("STREAM.MSG.DELETE.M", seq=1)
        assert not files_with(fleet.folder, state["will"].encode())
        async with raw_mqtt(fleet["n1"]) as device:
            assert await device.connect("d", clean=False)

        # This is what a router leaves that dies after publishing the will.
        left = json.dumps(state | {"owner": "dead", "closed_ms": 1}).encode()
        await js.publish(record["subject"] + "0", left)
        await js.publish("m.a", b"last secret", "Nmqtt-Pub: 0")
        error = await js.expect_api_error("STREAM.MSG.DELETE.M", 10057, seq=2)
        assert "of $MQTT_sessions has the same payload" in error
