"""What MQTT 5 adds."""

import pytest
import trio
from paho.mqtt.packettypes import PacketTypes

from tests.kit.eventually import eventually
from tests.kit.mqtt import properties, unique
from tests.kit.raw_mqtt import PUBACK, ack, raw_mqtt

NO_SUBSCRIPTION_EXISTED, WITH_WILL, NOT_AUTHORIZED, BAD_AUTHENTICATION_METHOD = 0x11, 0x04, 0x87, 0x8C
PROPERTIES = {
    "PayloadFormatIndicator": 1,
    "ContentType": "text/plain; charset=utf-8",
    "ResponseTopic": "responses/a.b",
    "CorrelationData": b"\0\r\n%=\xff",
    "UserProperty": [
        ("unit", "°C"),
        ("unit", "K"),
        ("a name: odd", " padded "),
        ("", ""),
        ("Nats-Rollup", "all"),
        ("Nmqtt-Pub", "0"),
        ("content-type", "other"),
    ],
}


def will(topic, payload="gone", **values):
    return {"topic": topic, "payload": payload, "qos": 1, "properties": properties(PacketTypes.WILLMESSAGE, **values)}


def assert_properties(message):
    assert {name: getattr(message.properties, name, None) for name in PROPERTIES} == PROPERTIES


async def wait_for_seconds(mqtt5, broker, seconds):
    """Let the broker's clock pass, by waiting for a delayed will."""
    topic, watcher = unique(), await mqtt5(broker)
    await watcher.subscribe(topic)
    (await mqtt5(broker, will=will(topic, WillDelayInterval=seconds), SessionExpiryInterval=60)).cut()
    await watcher.next_message()


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_properties_arrive_unchanged(broker, mqtt5, qos):
    topic, subscriber, publisher = unique(), await mqtt5(broker), await mqtt5(broker)
    await subscriber.subscribe(topic, qos)
    assert await publisher.publish(topic, "m", qos, retain=True, **PROPERTIES) == 0
    message = await subscriber.next_message()
    assert (message.payload, message.qos) == (b"m", qos)
    assert_properties(message)
    await publisher.subscribe(topic, qos)
    assert_properties(await publisher.next_message())


@pytest.mark.parametrize("qos", [0, 1])
async def test_both_versions_share_topics(broker, mqtt3, mqtt5, qos):
    topic, old, new = unique(), await mqtt3(broker), await mqtt5(broker)
    await old.subscribe(topic, qos)
    await new.subscribe(topic, qos)
    await new.publish(topic, "new", qos, **PROPERTIES)
    assert await old.payloads(1) == await new.payloads(1) == [b"new"]
    await old.publish(topic, "old", qos)
    assert await old.payloads(1) == await new.payloads(1) == [b"old"]


async def test_reason_codes(broker, mqtt5):
    client = await mqtt5(broker, user="limited")
    assert await client.publish("denied/a", "m", 1) == NOT_AUTHORIZED
    assert await client.unsubscribe(unique()) == [NO_SUBSCRIPTION_EXISTED]
    assert await client.subscribe("allowed/a", 2) == 2
    assert await client.unsubscribe("allowed/a") == [0]
    assert (await mqtt5.attempt(broker, AuthenticationMethod="SCRAM-SHA-1")).code == BAD_AUTHENTICATION_METHOD


async def test_server_assigns_a_client_id(broker, mqtt5):
    first = await mqtt5(broker, "", SessionExpiryInterval=60)
    name = first.connack[2].AssignedClientIdentifier
    await first.disconnect()
    assert (await mqtt5(broker, name, clean=False)).session_present


@pytest.mark.parametrize("qos", [0, 1])
async def test_request_and_response(broker, mqtt5, qos):
    topic, requester, responder = unique(), await mqtt5(broker), await mqtt5(broker)
    await responder.subscribe(topic, qos)
    await requester.subscribe(f"{topic}/responses", qos)
    await requester.publish(topic, "ping", qos, ResponseTopic=f"{topic}/responses", CorrelationData=b"42")
    request = (await responder.next_message()).properties
    await responder.publish(request.ResponseTopic, "pong", qos, CorrelationData=request.CorrelationData)
    response = await requester.next_message()
    assert (response.payload, response.qos, response.properties.CorrelationData) == (b"pong", qos, b"42")


@pytest.mark.parametrize("qos", [0, 1])
async def test_shared_subscription_delivers_each_message_once_per_group(broker, mqtt5, qos):
    topic, publisher = unique(), await mqtt5(broker)
    one, other, alone = [await mqtt5(broker) for _ in range(3)]
    for client, group in ((one, "workers"), (other, "workers"), (alone, "audit")):
        assert await client.subscribe(f"$share/{group}/{topic}/#", qos) == qos
    payloads = [b"%03d" % number for number in range(100)]
    await publisher.publish_all(f"{topic}/a", payloads, qos)
    assert await alone.payloads(100) == payloads
    await eventually(lambda: len(one.messages) + len(other.messages) == 100)
    assert one.messages and other.messages
    assert sorted([*await one.payloads(len(one.messages)), *await other.payloads(len(other.messages))]) == payloads

    await other.unsubscribe(f"$share/workers/{topic}/#")
    await publisher.publish_all(f"{topic}/a", payloads, qos)
    assert sorted(await one.payloads(100)) == payloads


async def test_shared_subscription_keeps_messages_for_a_persistent_member(broker, mqtt5):
    topic, name = unique(), unique()
    member = await mqtt5(broker, name, SessionExpiryInterval=60)
    await member.subscribe(f"$share/g/{topic}", 1)
    await member.disconnect()
    await (await mqtt5(broker)).publish(topic, "kept", 1)
    assert await (await mqtt5(broker, name, clean=False)).payloads(1) == [b"kept"]


async def test_session_expires(broker, mqtt5):
    topic, names = unique(), {expiry_s: unique() for expiry_s in (0, 1, 60)}
    for expiry_s, name in names.items():
        client = await mqtt5(broker, name, SessionExpiryInterval=expiry_s)
        await client.subscribe(topic, 1)
        await client.disconnect()
    await (await mqtt5(broker)).publish(topic, "m", 1)
    await wait_for_seconds(mqtt5, broker, 3)
    clients = {expiry_s: await mqtt5(broker, name, clean=False) for expiry_s, name in names.items()}
    assert {expiry_s: client.session_present for expiry_s, client in clients.items()} == {0: False, 1: False, 60: True}
    assert await clients[60].payloads(1) == [b"m"]
    await clients[1].expect_nothing()


async def test_disconnect_can_end_the_session(broker, mqtt5):
    name = unique()
    await (await mqtt5(broker, name, SessionExpiryInterval=60)).disconnect(SessionExpiryInterval=0)
    assert not (await mqtt5(broker, name, clean=False)).session_present


async def test_queued_and_retained_messages_expire(broker, mqtt5):
    topic, name, publisher = unique(), unique(), await mqtt5(broker)
    client = await mqtt5(broker, name, SessionExpiryInterval=60)
    await client.subscribe(f"{topic}/+", 1)
    await client.disconnect()
    for level, expiry_s in (("short", 1), ("long", 100)):
        await publisher.publish(f"{topic}/{level}", level, 1, retain=True, MessageExpiryInterval=expiry_s)
    await wait_for_seconds(mqtt5, broker, 3)
    await publisher.subscribe(f"{topic}/+")
    for receiver in (await mqtt5(broker, name, clean=False), publisher):
        message = await receiver.next_message()
        assert message.payload == b"long" and 80 < message.properties.MessageExpiryInterval < 99
        await receiver.expect_nothing()


async def test_will_is_delayed_and_cancelled_by_a_reconnect(broker, mqtt5):
    topic, name, watcher = unique(), unique(), await mqtt5(broker)
    await watcher.subscribe(topic, 1)
    (await mqtt5(broker, name, will=will(topic, "returns", WillDelayInterval=2), SessionExpiryInterval=60)).cut()
    await mqtt5(broker, name, clean=False, SessionExpiryInterval=60)
    client = await mqtt5(broker, will=will(topic, WillDelayInterval=3, **PROPERTIES), SessionExpiryInterval=60)
    started = trio.current_time()
    client.cut()
    message = await watcher.next_message()
    assert message.payload == b"gone" and trio.current_time() - started > 2
    assert_properties(message)


async def test_end_of_the_session_ends_the_will_delay(broker, mqtt5):
    topic, watcher = unique(), await mqtt5(broker)
    await watcher.subscribe(topic, 1)
    (await mqtt5(broker, will=will(topic, WillDelayInterval=600), SessionExpiryInterval=1)).cut()
    assert await watcher.payloads(1) == [b"gone"]


async def test_disconnect_can_ask_for_the_will(broker, mqtt5):
    topic, watcher = unique(), await mqtt5(broker)
    await watcher.subscribe(topic, 1)
    await (await mqtt5(broker, will=will(topic))).disconnect(WITH_WILL)
    assert await watcher.payloads(1) == [b"gone"]


@pytest.mark.parametrize("qos", [0, 1])
async def test_topic_alias_stands_for_its_last_topic(broker, mqtt5, qos):
    topic, subscriber, publisher = unique(), await mqtt5(broker), await mqtt5(broker)
    assert publisher.connack[2].TopicAliasMaximum >= 2
    await subscriber.subscribe(f"{topic}/+", qos)
    for name, alias in ((f"{topic}/a", 1), (f"{topic}/b", 2), ("", 1), (f"{topic}/c", 1), ("", 1), ("", 2)):
        await publisher.publish(name, "m", qos, TopicAlias=alias)
    assert "".join(message.topic[-1] for message in await subscriber.take(6)) == "abaccb"
    publisher.send(topic, "m", TopicAlias=publisher.connack[2].TopicAliasMaximum + 1)
    await publisher.closed()


async def test_receive_maximum_limits_messages_in_flight(broker, mqtt5):
    topic, publisher = unique(), await mqtt5(broker)
    async with raw_mqtt(broker, version=5) as client:
        await client.connect(unique(), properties=b"\x21\0\2")
        await client.subscribe(topic, 1)
        await publisher.publish_all(topic, [b"1", b"2", b"3"], 1)
        first, _ = await client.next_publish(), await client.next_publish()
        await client.ping()
        await client.send(ack(PUBACK, first.id))
        assert (await client.next_publish()).payload == b"3"


@pytest.mark.parametrize("qos", [0, 1])
async def test_maximum_packet_size_skips_larger_messages(broker, mqtt5, qos):
    topic, subscriber = unique(), await mqtt5(broker, MaximumPacketSize=100)
    await subscriber.subscribe(topic, qos)
    await (await mqtt5(broker)).publish_all(topic, [bytes(100), b"small"], qos)
    assert await subscriber.payloads(1) == [b"small"]


@pytest.mark.parametrize("qos", [0, 1])
async def test_no_local_retain_as_published_and_identifier(broker, mqtt5, qos):
    topic, client, other = unique(), await mqtt5(broker), await mqtt5(broker)
    await client.subscribe(topic, qos, noLocal=True, retainAsPublished=True, identifier=300)
    await client.publish(topic, "own", qos)
    await other.publish(topic, "retained", qos, retain=True)
    await other.publish(topic, "plain", qos)
    assert [(m.payload, m.retain, m.properties.SubscriptionIdentifier) for m in await client.take(2)] == [
        (b"retained", True, [300]),
        (b"plain", False, [300]),
    ]


@pytest.mark.parametrize(("handling", "count"), [(0, 2), (1, 1), (2, 0)])
async def test_retain_handling(broker, mqtt5, handling, count):
    topic, client = unique(), await mqtt5(broker)
    await client.publish(topic, "m", 1, retain=True)
    for _ in range(2):
        await client.subscribe(topic, retainHandling=handling)
    assert await client.payloads(count) == [b"m"] * count
    await client.expect_nothing()


async def test_take_over_publishes_the_will(broker, mqtt5):
    topic, name, watcher = unique(), unique(), await mqtt5(broker)
    await watcher.subscribe(topic, 1)
    first = await mqtt5(broker, name, will=will(topic))
    await mqtt5(broker, name)
    await first.closed()
    assert await watcher.payloads(1) == [b"gone"]
