"""Messages that a client has not acknowledged are sent again, whatever has happened to their subscription."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.mqtt import mqtt_config, unique
from tests.kit.raw_mqtt import DUP, PUBACK, PUBCOMP, PUBREC, PUBREL, ack, raw_mqtt
from tests.kit.servers import ServerKind, running_server


def as_resent(message):
    return message._replace(first=message.first | DUP)


async def complete(client, message):
    if message.first & 0x04:
        await client.send(ack(PUBREC, message.id))
        await client.expect(ack(PUBREL, message.id))
    await client.send(ack(PUBCOMP if message.first & 0x04 else PUBACK, message.id))


async def has_no_consumer(server, topic):
    async with jetstream_client(server) as js:
        consumers = (await js.api("CONSUMER.LIST.$MQTT_msgs"))["consumers"]
    return not any(
        topic in consumer["config"]["filter_subject"]
        for consumer in consumers
        if "filter_subject" in consumer["config"]
    )


@pytest.mark.parametrize("qos", [1, 2])
@pytest.mark.parametrize("change", ["unsubscribe", "qos0"])
async def test_message_in_flight_outlives_its_subscription(server, mqtt3, qos, change):
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        await client.subscribe(topic, qos)
        await publisher.publish(topic, "in flight", qos)
        sent = await client.next_publish()
        await (client.unsubscribe(topic) if change == "unsubscribe" else client.subscribe(topic, 0))
    await publisher.publish(topic, "too late", qos)
    for _ in range(2):
        async with raw_mqtt(server) as client:
            assert await client.connect(name, clean=False)
            assert await client.next_publish() == as_resent(sent)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        await complete(client, await client.next_publish())
        await eventually(lambda: has_no_consumer(server, topic), what="the consumer to be deleted")
        await client.ping()


async def test_resends_of_several_subscriptions_keep_their_order_and_precede_new_messages(server, mqtt3):
    root, name, publisher = unique(), unique(), await mqtt3(server)
    await publisher.publish(f"{root}/d", "retained", 1, retain=True)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        sent = []
        for level in "abc":
            await client.subscribe(f"{root}/{level}", 2)
        for number, level in enumerate("cabdacb"):
            if level == "d":
                await client.subscribe(f"{root}/d", 1)
            else:
                await publisher.publish(f"{root}/{level}", str(number), 1 + number % 2)
            sent.append(await client.next_publish())
    await publisher.publish(f"{root}/a", "new", 1)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        assert [await client.next_publish() for _ in sent] == list(map(as_resent, sent))
        assert (await client.next_publish()).payload == b"new"


@pytest.mark.parametrize("qos", [1, 2])
async def test_replaced_retained_message_does_not_hold_up_the_session(server, mqtt3, qos):
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    await publisher.publish(topic, "old", qos, retain=True)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        await client.subscribe(topic, qos)
        sent = await client.next_publish()
    await publisher.publish(topic, "new", 1, retain=True)
    async with raw_mqtt(server) as client:
        await client.connect(name, clean=False)
        packets = dict([await client.next_packet() for _ in range(qos)])
        assert packets.pop(0x32).endswith(b"new")
        assert packets == ({PUBREL: sent.id.to_bytes(2)} if qos == 2 else {})


async def test_pubrel_is_sent_again_after_ack_wait(mqtt3):
    async with (
        running_server(ServerKind.NATSFLEET, config=mqtt_config('ack_wait: "1s"')) as server,
        raw_mqtt(server) as client,
    ):
        await client.connect("c")
        await client.subscribe("a", 2)
        await (await mqtt3(server)).publish("a", "m", 2)
        sent = await client.next_publish()
        await client.send(ack(PUBREC, sent.id))
        releases = 0
        while releases < 3:
            releases += await client.next_packet() == (PUBREL, sent.id.to_bytes(2))
