"""A secure delete reaches the former replicas of its stream, and the copies of an MQTT message."""

import base64

from tests.durability.test_content import files_with
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import RECOVERY_S, JetStreamCluster
from tests.kit.mqtt import mqtt_block
from tests.kit.raw_mqtt import PUBACK, ack, raw_mqtt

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
    cluster = JetStreamCluster(fleet).start(more=mqtt_block())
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
