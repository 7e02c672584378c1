"""What happens to a stored session while its client is away."""

from paho.mqtt.packettypes import PacketTypes

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.mqtt import mqtt_block, properties, unique
from tests.kit.raw_mqtt import PUBACK, ack, raw_mqtt

DISCONNECT_WITH_WILL = 0x04


async def test_will_is_published_after_a_restart_although_no_client_returns(fleet, mqtt5):
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block())
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("STATUS")
        delay = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=3)
        will = {"topic": "STATUS/device", "payload": "gone", "qos": 1, "properties": delay}
        device = await mqtt5(fleet["n1"], will=will, SessionExpiryInterval=600)
        claimed = (await js.state("$MQTT_sessions"))["last_seq"]
        await device.disconnect(DISCONNECT_WITH_WILL)

        async def is_end_stored():
            return (await js.state("$MQTT_sessions"))["last_seq"] > claimed

        await eventually(is_end_stored)
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        await js.wait_for_messages("STATUS", 1)


async def test_late_ack_of_a_lost_message_does_not_count_for_the_one_that_took_its_sequence(server, mqtt5):
    topic, client_id = unique(), unique()
    async with jetstream_client(server) as js:
        async with raw_mqtt(server) as device:
            await device.connect(client_id, clean=False)
            await device.subscribe(topic, 1)
            await (await mqtt5(server)).publish(topic, "lost", 1)
            lost = await device.next_publish()
            await js.api("STREAM.DELETE.$MQTT_msgs")
            await device.expect_closed()
        async with raw_mqtt(server) as device:
            assert await device.connect(client_id, clean=False)
            await (await mqtt5(server)).publish(topic, "new", 1)
            new = await device.next_publish()
            await device.send(ack(PUBACK, lost.id))
            await device.ping()
        async with raw_mqtt(server) as device:
            await device.connect(client_id, clean=False)
            again = await device.next_publish()
        assert (again.payload, again.id) == (b"new", new.id)
