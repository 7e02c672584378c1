"""Behaviour that the specification requires or allows, but that nats-server or mosquitto lacks."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_config, unique
from tests.kit.raw_mqtt import DUP, PUBACK, PUBCOMP, PUBREC, PUBREL, ack, field, packet, raw_mqtt
from tests.kit.servers import ServerKind, running_server


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (packet(0x30, field("a") + b"\x04\x01\0\x01\0"), 0x82),
        (packet(0x10, field("MQTT") + b"\x05\x02\0\0\0" + field("c")), 0x82),
        (packet(0x30, field("") + b"\x03\x23\0\1"), 0x82),
        (packet(0x30, field("a") + b"\x03\x23\0\0"), 0x94),
        (packet(0x30, field("a") + b"\x04\x08" + field("#")), 0x82),
        (packet(0x30, field("a") + b"\x09\x26" + field("a") + field("b\r\n")), 0x81),
        (packet(0x30, field("$MQTT/msgs/a") + b"\0"), 0x90),
        (packet(0x30, field("a" * 5000) + b"\0"), 0x90),
        (packet(0x32, field("a") + b"\0\1\0" + bytes((1 << 20) - 40)), 0x95),
        (packet(0x82, b"\0\1\0" + field("$share/g/a") + b"\x04"), 0x82),
        (packet(0xE0, b"\0\x05\x11\0\0\0\1"), 0x82),
    ],
    ids=[
        "repeated",
        "connect",
        "no-alias",
        "alias-0",
        "response",
        "crlf",
        "reserved",
        "long",
        "size",
        "no-local",
        "expiry",
    ],
)
async def test_mqtt5_client_is_told_the_reason(server, sent, code):
    async with raw_mqtt(server, version=5) as client:
        await client.connect(unique())
        await client.send(sent)
        await client.expect_closed(code)


async def test_mqtt5_client_is_told_of_take_over_and_timeout(server, mqtt5):
    name = unique()
    first = await mqtt5(server, name)
    async with raw_mqtt(server, version=5) as second:
        await second.connect(name, keep_alive=1)
        assert await first.closed() == 0x8E
        await second.expect_closed(0x8D)


async def test_refused_filters_have_their_reason_and_do_not_affect_others(mqtt5):
    config = mqtt_config() + "max_subscriptions: 2"
    async with running_server(ServerKind.NATSFLEET, config=config) as server, raw_mqtt(server, version=5) as client:
        await client.connect("c")
        filters = (("$share/_sys_/a", 0), ("$MQTT/#", 0), ("$share/g/a", 2), ("b", 0))
        await client.send(packet(0x82, b"\0\1\0" + b"".join(field(text) + bytes([qos]) for text, qos in filters)))
        await client.expect(packet(0x90, b"\0\1\0\x8f\x8f\x01\x97"))


async def test_advertised_maximum_packet_size_is_accepted(server, mqtt5):
    topic, client = unique(), await mqtt5(server)
    await client.subscribe(topic, 2)
    payload = bytes(client.connack[2].MaximumPacketSize - len(topic) - 14)
    assert await client.publish(topic, payload, 2, retain=True, MessageExpiryInterval=60) == 0
    assert await client.payloads(1) == [payload]


async def test_unsubscribe_and_qos_change_cover_the_whole_filter(server, mqtt3):
    topic, client = unique(), await mqtt3(server, "any id.*>\u00e9")
    for qos in (2, 1):
        await client.subscribe(f"{topic}/#", qos)
        await client.publish(topic, "m", 2)
        assert (await client.next_message()).qos == qos
    await client.unsubscribe(f"{topic}/#")
    await client.publish(topic, "m")
    await client.expect_nothing()
    (row,) = (await get(server, "/connz?mqtt_client=any%20id.*%3E%C3%A9")).json()["connections"]
    assert (row["in_msgs"], row["out_msgs"], row["subscriptions"]) == (4, 3, 0)


@pytest.mark.parametrize("version", [4, 5])
async def test_messages_in_flight_are_resent_at_once_in_order(server, mqtt3, version):
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    options = {"clean": False, "properties": b"\x11\0\0\1\0"}
    async with raw_mqtt(server, version=version) as client:
        await client.connect(name, **options)
        await client.subscribe(topic, 2)
        for qos in (1, 2, 1, 2):
            await publisher.publish(topic, "m", qos)
        acked, received, *unanswered = [await client.next_publish() for _ in range(4)]
        await client.send(ack(PUBACK, acked.id), ack(PUBREC, received.id))
        await client.expect(ack(PUBREL, received.id))
    await publisher.publish(topic, "new", 1)
    async with raw_mqtt(server, version=version) as client:
        assert await client.connect(name, **options)
        await client.expect(ack(PUBREL, received.id))
        await client.send(ack(PUBCOMP, received.id))
        assert [await client.next_publish(within_s=10) for _ in range(2)] == [
            m._replace(first=m.first | DUP) for m in unanswered
        ]
        assert (await client.next_publish()).payload == b"new"


async def test_pipelined_packets_keep_their_order(server, mqtt3):
    """More messages than the server's window, sent before CONNACK, with QoS 0 behind those that wait for JetStream."""
    topic, subscriber = unique(), await mqtt3(server)
    await subscriber.subscribe(topic)
    async with raw_mqtt(server) as client:
        sent = [client.publish_packet(topic, b"%d" % n, qos=n % 3, id=n + 1, flags=n % 50 == 0) for n in range(3000)]
        await client.send(client.connect_packet(unique(), clean=False), *sent)
        assert (await client.next_packet())[0] == 0x20
        for number in filter(lambda n: n % 3, range(3000)):
            await client.expect(ack(PUBACK if number % 3 == 1 else PUBREC, number + 1))
    assert await subscriber.payloads(3000) == [b"%d" % number for number in range(3000)]


async def test_many_retained_messages_precede_live_ones(server, mqtt3):
    root, publisher, subscriber = unique(), await mqtt3(server), await mqtt3(server)
    for number in range(2500):
        publisher.send(f"{root}/{number}", bytes(1000), retain=True)
    await publisher.publish(f"{root}/last", "old", 1, retain=True)
    await subscriber.subscribe(f"{root}/+", 1)
    await publisher.publish(f"{root}/live", "m")
    received = await subscriber.take(2502)
    assert [message.topic.partition("/")[2] for message in received] == [*map(str, range(2500)), "last", "live"]


async def test_slow_subscriber_gets_a_backlog_larger_than_max_pending(mqtt3):
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config() + "max_pending: 2MB") as server:
        publisher = await mqtt3(server)
        async with raw_mqtt(server) as client:
            await client.connect("slow")
            await client.subscribe("a", 1)
            await publisher.publish_all("a", [number.to_bytes(2) * 50_000 for number in range(300)], 1)
            for number in range(300):
                message = await client.next_publish()
                assert message.payload[:2] == number.to_bytes(2)
                await client.send(ack(PUBACK, message.id))
            await client.ping()


async def test_trace_shows_packets_but_no_password(mqtt3):
    config = mqtt_config("authorization { user: u, password: hunter2 }") + "trace: true"
    async with running_server(ServerKind.NATSFLEET, config=config) as server:
        await (await mqtt3(server, "sensor", user="u", password="hunter2")).publish("a/b", "m", 1)
        await eventually(lambda: "->> [PUBACK pi=1]" in server.log_text())
        assert '"sensor" - "$G/user:u" - <<- [PUBLISH a/b dup=false QoS=1' in server.log_text()
        assert "hunter2" not in server.log_text()
