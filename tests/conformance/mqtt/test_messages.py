"""MQTT 3.1.1: QoS, topics, retained messages, wills and keep-alive."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.mqtt import unique
from tests.kit.raw_mqtt import DUP, PUBCOMP, PUBREC, PUBREL, ack, packet, raw_mqtt


@pytest.mark.parametrize("published", [0, 1, 2])
@pytest.mark.parametrize("subscribed", [0, 1, 2])
async def test_messages_arrive_in_order_with_the_lower_qos(server, mqtt3, published, subscribed):
    topic, subscriber, publisher = unique(), await mqtt3(server), await mqtt3(server)
    assert await subscriber.subscribe(topic, subscribed) == subscribed
    payloads = [b"%d" % number for number in range(50)]
    await publisher.publish_all(topic, payloads, published)
    received = await subscriber.take(len(payloads))
    assert [message.payload for message in received] == payloads
    assert {(message.topic, message.qos, message.retain) for message in received} == {
        (topic, min(published, subscribed), False)
    }
    await subscriber.expect_nothing()


@pytest.mark.parametrize("qos", [0, 1])
async def test_wildcards_match_as_the_specification_says(server, mqtt3, qos):
    root, client = unique(), await mqtt3(server)
    await client.subscribe(f"{root}/a/#", qos)
    await client.subscribe(f"{root}/+/x", qos)
    for topic in ("b", "b/y", "b/c/x", "ab", "a", "a/b/c", "b/x", "/x"):
        await client.publish(f"{root}/{topic}", "m", qos)
    assert {message.topic.removeprefix(f"{root}/") for message in await client.take(4)} == {"a", "a/b/c", "b/x", "/x"}
    await client.expect_nothing()


@pytest.mark.parametrize("qos", [0, 1])
async def test_leading_wildcard_does_not_match_dollar_topics(server, mqtt3, qos):
    level, client = unique(), await mqtt3(server)
    await client.subscribe(f"+/{level}", qos)
    await client.publish(f"$app/{level}", "hidden", qos)
    await client.publish(f"app/{level}", "visible", qos)
    assert await client.payloads(1) == [b"visible"]


@pytest.mark.parametrize(
    ("topic", "subject"),
    [
        ("R/foo/bar", "R.foo.bar"),
        ("/R", "/.R"),
        ("R/", "R./"),
        ("R//bar", "R./.bar"),
        ("R/a.b", "R.a//b"),
        ("R/é", "R.é"),
    ],
)
async def test_nats_and_mqtt_clients_hear_each_other(server, mqtt3, login, topic, subject):
    root = unique()
    topic, subject = topic.replace("R", root), subject.replace("R", root)
    device, service = await mqtt3(server), await login(server, headers=True, echo=False)
    await service.subscribe(subject)
    await device.publish(topic, "up")
    message = await service.expect_message()
    assert (message.subject, message.payload, message.header) == (subject, b"up", b"NATS/1.0\r\nNmqtt-Pub:0\r\n\r\n")
    await device.publish(topic, "stored", 1)
    message = await service.expect_message()
    assert message.payload == b"stored" and b"\r\nNmqtt-Pub:1\r\n" in message.header

    await device.subscribe(topic, 1)
    await service.publish(subject, b"down")
    received = await device.next_message()
    assert (received.topic, received.payload, received.qos) == (topic, b"down", 0)


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_large_binary_and_empty_payloads_are_unchanged(server, mqtt3, qos):
    topic, client = unique(), await mqtt3(server)
    await client.subscribe(topic, qos)
    payloads = [b"", b"\r\n\0\xff", bytes(range(256)) * 3500]
    await client.publish_all(topic, payloads, qos)
    assert await client.payloads(3) == payloads


@pytest.mark.parametrize("qos", [0, 1])
async def test_unsubscribe_ends_delivery(server, mqtt3, qos):
    topic, client = unique(), await mqtt3(server)
    await client.subscribe(f"{topic}/#", qos)
    await client.unsubscribe(f"{topic}/#")
    await client.publish(f"{topic}/a", "m", qos)
    await client.expect_nothing()


async def test_subscribing_again_replaces_the_qos(server, mqtt3):
    topic, client = unique(), await mqtt3(server)
    for qos in (0, 2, 0, 1):
        await client.subscribe(topic, qos)
        await client.publish(topic, "m", 2)
        assert (await client.next_message()).qos == qos
    await client.expect_nothing()


async def test_repeated_qos2_publish_is_delivered_once(server, mqtt3):
    topic, subscriber = unique(), await mqtt3(server)
    await subscriber.subscribe(topic, 2)
    async with raw_mqtt(server) as publisher:
        await publisher.connect(unique())
        for payload in (b"first", b"second"):  # PUBCOMP frees the identifier
            for flags in (0, DUP):
                await publisher.send(publisher.publish_packet(topic, payload, qos=2, id=7, flags=flags))
                await publisher.expect(ack(PUBREC, 7))
            await publisher.send(ack(PUBREL, 7))
            await publisher.expect(ack(PUBCOMP, 7))
    assert await subscriber.payloads(2) == [b"first", b"second"]
    await subscriber.expect_nothing()


async def retained_on(mqtt3, server, topic, count, qos=0):
    """Return the retained messages of a filter once there are `count`. nats-server indexes them after the PUBACK."""

    async def read():
        client = await mqtt3(server)
        await client.subscribe(topic, qos)
        marker = unique()
        await client.subscribe(marker, qos)
        await client.publish(marker, "end", qos)
        messages = []
        while (message := await client.next_message()).topic != marker:
            messages.append(message)
        await client.disconnect()
        return len(messages) == count and (messages,)

    return (await eventually(read, what=f"{count} retained messages"))[0]


async def test_retained_message_is_replaced_and_deleted(server, mqtt3):
    root, publisher, live = unique(), await mqtt3(server), await mqtt3(server)
    await live.subscribe(f"{root}/b")
    for topic, payload, qos in (
        (root, "parent", 0),
        (f"{root}/a", "old", 1),
        (f"{root}/a", "new", 2),
        (f"{root}/b", "b", 1),
    ):
        await publisher.publish(topic, payload, qos, retain=True)
    assert not (await live.next_message()).retain
    found = await retained_on(mqtt3, server, f"{root}/#", 3, qos=1)
    assert {(message.payload, message.qos, message.retain) for message in found} == {
        (b"parent", 0, True),
        (b"new", 1, True),
        (b"b", 1, True),
    }
    await publisher.publish(f"{root}/b", "", 1, retain=True)
    assert await live.payloads(1) == [b""]
    assert [message.payload for message in await retained_on(mqtt3, server, f"{root}/+", 1)] == [b"new"]


async def test_retained_message_outlives_a_client_that_does_not_wait(server, mqtt3):
    topic = unique()
    async with raw_mqtt(server) as client:
        await client.connect(unique())
        await client.send(client.publish_packet(topic, b"kept", flags=1), packet(0xE0))
    assert (await retained_on(mqtt3, server, topic, 1))[0].payload == b"kept"


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_will_is_published_when_the_connection_breaks(server, mqtt3, qos):
    topic, watcher = unique(), await mqtt3(server)
    await watcher.subscribe(topic, 2)
    await (await mqtt3(server, will={"topic": topic, "payload": "polite", "qos": qos})).disconnect()
    (await mqtt3(server, will={"topic": topic, "payload": "broken", "qos": qos, "retain": True})).cut()
    message = await watcher.next_message()
    assert (message.payload, message.qos) == (b"broken", qos)
    assert (await retained_on(mqtt3, server, topic, 1))[0].payload == b"broken"
    await watcher.expect_nothing()


async def test_keep_alive_closes_only_a_silent_client(server, mqtt3):
    topic, watcher = unique(), await mqtt3(server, keep_alive=2)
    await watcher.subscribe(topic)
    async with raw_mqtt(server) as silent:
        await silent.connect(unique(), keep_alive=3, will=topic)
        await silent.expect_closed()
    assert await watcher.payloads(1) == [b"gone"]


async def test_websocket_clients_share_topics_with_tcp_clients(server, mqtt3):
    topic, browser, device = unique(), await mqtt3(server, websocket=True), await mqtt3(server)
    await browser.subscribe(f"{topic}/down", 1)
    await device.subscribe(f"{topic}/up", 2)
    await device.publish(f"{topic}/down", b"d" * 100_000, 1)
    await browser.publish(f"{topic}/up", "up", 2)
    assert (await browser.payloads(1), await device.payloads(1)) == ([b"d" * 100_000], [b"up"])
