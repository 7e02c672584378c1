"""What happens to a stored session while its client is away."""

import pytest
from paho.mqtt.packettypes import PacketTypes

from tests.cluster.mqtt.test_topologies import LEAFNODES, OURS, REAL, node, wait_until_linked
from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.leafnode_peer import leaf_port
from tests.kit.mqtt import mqtt_block, properties, unique
from tests.kit.raw_mqtt import DUP, PUBACK, PUBREC, ack, raw_mqtt
from tests.kit.servers import running_server

DISCONNECT_WITH_WILL = 0x04
SHORT_WINDOW_NS = 100_000_000


async def leave_with_delayed_will(mqtt5, broker, js):
    """Connect a device and disconnect it. Its will on `STATUS/device` is due three seconds later."""
    delay = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=3)
    will = {"topic": "STATUS/device", "payload": "gone", "qos": 1, "properties": delay}
    device = await mqtt5(broker, will=will, SessionExpiryInterval=600)
    claimed = (await js.state("$MQTT_sessions"))["last_seq"]
    await device.disconnect(DISCONNECT_WITH_WILL)

    async def is_end_stored():
        return (await js.state("$MQTT_sessions"))["last_seq"] > claimed

    await eventually(is_end_stored)


async def test_will_is_published_after_a_restart_although_no_client_returns(fleet, mqtt5):
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block())
    async with jetstream_client(fleet["n1"]) as js:
        await js.create_stream("STATUS")
        await leave_with_delayed_will(mqtt5, fleet["n1"], js)
    fleet.restart("n1")
    async with jetstream_client(fleet["n1"]) as js:
        await js.wait_for_messages("STATUS", 1)


@pytest.mark.mixed
@pytest.mark.parametrize("hub_kind", [OURS, REAL])
async def test_leafnode_without_clients_publishes_the_wills_that_its_hub_keeps(fleet, mqtt5, hub_kind):
    config = "server_name: hub\njetstream { store_dir: $FOLDER/js, domain: hub }\n" + LEAFNODES
    async with running_server(hub_kind, config=config) as hub, jetstream_client(hub) as js:
        await js.create_stream("STATUS")
        link = f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{leaf_port(hub)}" }}] }}'
        fleet.start("leaf", node("leaf", mqtt="js_domain: hub") + link)
        await wait_until_linked(fleet["leaf"], hub)
        await leave_with_delayed_will(mqtt5, fleet["leaf"], js)
        fleet.restart("leaf")
        await js.wait_for_messages("STATUS", 1)


async def test_qos2_message_is_delivered_once_although_its_publisher_returns_after_the_duplicate_window(fleet, mqtt5):
    fleet.start("n1", fleet.jetstream("n1") + mqtt_block())
    subscriber = await mqtt5(fleet["n1"], "subscriber", SessionExpiryInterval=600)
    await subscriber.subscribe("sale", 1)
    await subscriber.disconnect()
    async with jetstream_client(fleet["n1"]) as js, connected_client(fleet["n1"]) as watcher:
        config = (await js.api("STREAM.INFO.$MQTT_msgs"))["config"]
        await js.api("STREAM.UPDATE.$MQTT_msgs", **config | {"duplicate_window": SHORT_WINDOW_NS})
        await watcher.subscribe("$MQTT.sessions.*.inflight.*")
        async with raw_mqtt(fleet["n1"]) as till:
            await till.connect("till", clean=False)
            await till.send(till.publish_packet("sale", b"first", qos=2, id=1))
            await till.expect(ack(PUBREC, 1))
            # This is the record that a router leaves if it crashes as soon as the stream has the message.
            unsettled, settled = await watcher.expect_message(), await watcher.expect_message()
            assert unsettled.payload != settled.payload
            await js.publish(unsettled.subject, unsettled.payload)

        async def is_new():
            return not (await js.publish("$MQTT.msgs.clock", b"", "Nats-Msg-Id: later")).get("duplicate")

        assert await is_new()
        await eventually(is_new, what="the end of the duplicate window")
    fleet["n1"].stop()
    fleet.restart("n1")
    async with raw_mqtt(fleet["n1"]) as till:
        assert await till.connect("till", clean=False)
        await till.send(till.publish_packet("sale", b"first", qos=2, id=1, flags=DUP))
        await till.expect(ack(PUBREC, 1))
        await till.send(till.publish_packet("sale", b"second", qos=2, id=2))
        await till.expect(ack(PUBREC, 2))
    subscriber = await mqtt5(fleet["n1"], "subscriber", clean=False)
    assert await subscriber.payloads(2) == [b"first", b"second"]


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
