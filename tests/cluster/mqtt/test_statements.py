"""Normative statements of the MQTT specifications that a few packets decide. tests/mqtt-statements.md lists them all."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.mqtt import WEBSOCKET, mqtt_config, unique
from tests.kit.raw_client import open_connection
from tests.kit.raw_mqtt import (
    CONNACK,
    DISCONNECT,
    DUP,
    PUBACK,
    PUBCOMP,
    PUBREC,
    PUBREL,
    RawMqtt,
    ack,
    field,
    packet,
    raw_mqtt,
)
from tests.kit.servers import ServerKind, running_server
from tests.kit.websocket_client import Opcode, UpgradeRequest, WebSocketStream, send_upgrade

MALFORMED, PROTOCOL_ERROR, TOO_LARGE = 0x81, 0x82, 0x95
both_versions = pytest.mark.parametrize("version", [4, 5])


def no_properties(version):
    return b"\0" if version == 5 else b""


def connect(version, flags, *fields, properties=b""):
    listed = bytes([len(properties)]) + properties if version == 5 else b""
    return packet(0x10, field("MQTT") + bytes([version, flags]) + b"\0\0" + listed + b"".join(fields))


def invalid_connects(version):
    name, will = field("c"), no_properties(version) + field("w") + field("gone")
    return {
        "reserved-flag": connect(version, 0x03, name),
        "will-qos-without-will": connect(version, 0x0A, name),
        "will-retain-without-will": connect(version, 0x22, name),
        "will-qos-3": connect(version, 0x1E, name, will),
        "missing-will": connect(version, 0x06, name),
        "unannounced-field": connect(version, 0x02, name, field("user")),
        "missing-user": connect(version, 0x82, name),
        "missing-password": connect(version, 0xC2, name, field("user")),
        "missing-client-id": connect(version, 0x02),
        "client-id-null": connect(version, 0x02, field("a\0")),
        "user-surrogate": connect(version, 0x82, name, field(b"\xed\xa0\x80")),
        "will-topic-utf8": connect(version, 0x06, name, no_properties(version), field(b"\xff"), field("gone")),
        "will-topic-wildcard": connect(version, 0x06, name, no_properties(version), field("#"), field("gone")),
    }


@both_versions
@pytest.mark.parametrize("name", invalid_connects(5))
async def test_invalid_connect_is_not_accepted(server, version, name):
    async with raw_mqtt(server, version=version) as client:
        await client.send(invalid_connects(version)[name])
        await client.expect_closed(MALFORMED if version == 5 else None)


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (connect(4, 0x42, field("c"), field("password")), None),
        (b"\x12" + connect(4, 0x02, field("c"))[1:], None),
        (connect(5, 0x02, field("c"), properties=b"\x16" + field("data")), PROTOCOL_ERROR),
        (connect(5, 0x02, field("c"), properties=b"\x15" + field("SCRAM-SHA-1")), 0x8C),
        (connect(5, 0x02, field("c"), properties=b"\x21\0\0"), PROTOCOL_ERROR),
        (connect(5, 0x02, field("c"), properties=b"\x27\0\0\0\x08"), TOO_LARGE),
        (connect(5, 0x02, field("c"), properties=b"\x27\0\0\0\x02"), None),
    ],
    ids=["lone-password", "flags", "auth-data", "auth-method", "receive-maximum-0", "small-packets", "tiny-packets"],
)
async def test_refused_connect_ends_the_connection(server, mqtt3, sent, code):
    topic, watcher = unique(), await mqtt3(server)
    await watcher.subscribe(topic)
    async with raw_mqtt(server) as client:
        await client.send(sent, client.publish_packet(topic, b"after the refusal"))
        await client.expect_closed(code)
    await watcher.expect_nothing()


def invalid_packets(version):
    plain, head = no_properties(version), b"\0\1" + no_properties(version)
    return {
        "qos0-dup": (packet(0x38, field("a") + plain), MALFORMED),
        "qos3": (packet(0x36, field("a") + head), MALFORMED),
        "publish-id-0": (packet(0x32, field("a") + b"\0\0" + plain), PROTOCOL_ERROR),
        "topic-empty": (packet(0x30, field("") + plain), PROTOCOL_ERROR),
        "topic-null": (packet(0x30, field("a\0") + plain), MALFORMED),
        "topic-wildcard": (packet(0x30, field("a/#") + plain), MALFORMED),
        "pubrel-flags": (packet(0x60, b"\0\1"), MALFORMED),
        "subscribe-flags": (packet(0x80, head + field("a") + b"\0"), MALFORMED),
        "subscribe-id-0": (packet(0x82, b"\0\0" + plain + field("a") + b"\0"), PROTOCOL_ERROR),
        "subscribe-nothing": (packet(0x82, head), PROTOCOL_ERROR),
        "subscribe-reserved-bits": (packet(0x82, head + field("a") + b"\x40"), MALFORMED),
        "subscribe-utf8": (packet(0x82, head + field(b"\xff") + b"\0"), MALFORMED),
        "subscribe-empty": (packet(0x82, head + field("") + b"\0"), MALFORMED),
        "subscribe-inner-hash": (packet(0x82, head + field("a/#/b") + b"\0"), MALFORMED),
        "subscribe-partial-plus": (packet(0x82, head + field("a+") + b"\0"), MALFORMED),
        "unsubscribe-flags": (packet(0xA0, head + field("a")), MALFORMED),
        "unsubscribe-nothing": (packet(0xA2, head), PROTOCOL_ERROR),
        "unsubscribe-utf8": (packet(0xA2, head + field(b"\xff")), MALFORMED),
        "unsubscribe-partial-hash": (packet(0xA2, head + field("a#")), MALFORMED),
        "disconnect-flags": (packet(0xE1), MALFORMED),
        "connack": (packet(0x20, b"\0\0"), PROTOCOL_ERROR),
        "auth": (packet(0xF0), PROTOCOL_ERROR),
        "reserved-type-without-its-length": (b"\x0a\xc0", MALFORMED),
    }


@both_versions
@pytest.mark.parametrize("name", invalid_packets(5))
async def test_protocol_violation_closes_the_connection(server, version, name):
    sent, code = invalid_packets(version)[name]
    async with raw_mqtt(server, version=version) as client:
        await client.connect(unique())
        await client.send(sent)
        await client.expect_closed(code if version == 5 else None)


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (packet(0x30, field("a") + b"\x80\0"), MALFORMED),
        (b"\xc0\x80\0", MALFORMED),
        (packet(0x30, field("a")), MALFORMED),
        (packet(0x30, field("a") + b"\x02\x0b\x01"), MALFORMED),
        (packet(0x30, field("a") + b"\x03\x23\x01\x01"), 0x94),
        (packet(0x30, field("a") + b"\x04\x03" + field(b"\xff")), MALFORMED),
        (packet(0x40, b"\0\1\xff"), PROTOCOL_ERROR),
        (packet(0x62, b"\0\1\x80"), PROTOCOL_ERROR),
        (packet(0x82, b"\0\1\0" + field("$share//a") + b"\0"), MALFORMED),
        (packet(0x82, b"\0\1\0" + field("$share/+/a") + b"\0"), MALFORMED),
        (packet(0x82, b"\0\1\0" + field("$share/g") + b"\0"), MALFORMED),
    ],
    ids=[
        "long-property-length",
        "long-length",
        "no-property-length",
        "subscription-id",
        "alias-257",
        "content-type",
        "puback-code",
        "pubrel-code",
        "empty-share-name",
        "wildcard-share-name",
        "share-without-filter",
    ],
)
async def test_mqtt5_violation_closes_the_connection(server, sent, code):
    async with raw_mqtt(server, version=5) as client:
        await client.connect(unique())
        await client.send(sent)
        await client.expect_closed(code)


@both_versions
@pytest.mark.parametrize(("qos", "kind"), [(1, PUBREC), (1, PUBCOMP), (2, PUBACK), (2, PUBCOMP)])
async def test_acknowledgement_of_the_wrong_kind_closes_the_connection(server, mqtt3, version, qos, kind):
    topic, publisher = unique(), await mqtt3(server)
    async with raw_mqtt(server, version=version) as client:
        await client.connect(unique())
        await client.subscribe(topic, qos)
        await publisher.publish(topic, "m", qos)
        await client.send(ack(kind, (await client.next_publish()).id))
        await client.expect_closed(PROTOCOL_ERROR if version == 5 else None)


@both_versions
async def test_acknowledgements_repeat_identifiers_in_order(server, version):
    topic, plain = unique(), no_properties(version)
    async with raw_mqtt(server, version=version) as client:
        await client.connect(unique())
        filters = b"".join(field(f"{topic}/{qos}") + bytes([qos]) for qos in (2, 0, 1))
        await client.send(packet(0x82, b"\x12\x34" + plain + filters))
        await client.expect(packet(0x90, b"\x12\x34" + plain + b"\2\0\1"))
        names = b"".join(field(f"{topic}/{name}") for name in ("2", "+", "1"))
        await client.send(packet(0xA2, b"\x43\x21" + plain + names))
        await client.expect(packet(0xB0, b"\x43\x21" + (b"\0\0\x11\0" if version == 5 else b"")))
        ids = (700, 5, 65535)
        for qos, kind in ((1, PUBACK), (2, PUBREC)):
            await client.send(*(client.publish_packet(f"{topic}/{qos}", b"m", qos=qos, id=each) for each in ids))
            for each in ids:
                await client.expect(ack(kind, each))
        await client.send(*(ack(PUBREL, each) for each in ids))
        for each in ids:
            await client.expect(ack(PUBCOMP, each))
        await client.ping()


@both_versions
@pytest.mark.parametrize("qos", [1, 2])
async def test_reused_identifier_is_a_new_message_and_dup_is_not_passed_on(server, mqtt3, version, qos):
    topic, subscriber = unique(), await mqtt3(server)
    await subscriber.subscribe(topic, qos)
    async with raw_mqtt(server, version=version) as client:
        await client.connect(unique())
        for payload in (b"first", b"second"):
            await client.send(client.publish_packet(topic, payload, qos=qos, flags=DUP))
            await client.expect(ack(PUBACK if qos == 1 else PUBREC, 1))
            if qos == 2:
                await client.send(ack(PUBREL, 1))
                await client.expect(ack(PUBCOMP, 1))
    assert [(each.payload, each.dup) for each in await subscriber.take(2)] == [(b"first", False), (b"second", False)]


async def test_refused_qos2_message_ends_its_exchange(server, mqtt3):
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    expiry = b"\x11\0\0\0\x3c"
    async with raw_mqtt(server, version=5) as client:
        await client.connect(name, properties=expiry)
        await client.subscribe(topic, 2)
        await publisher.publish(topic, "refused", 2)
        await client.send(packet(PUBREC, (await client.next_publish()).id.to_bytes(2) + b"\x80"))
        await client.ping()
    await publisher.publish(topic, "next", 2)
    async with raw_mqtt(server, version=5) as client:
        assert await client.connect(name, clean=False, properties=expiry)
        assert (await client.next_publish()).payload == b"next"


async def test_client_above_the_receive_maximum_is_disconnected(server):
    async with raw_mqtt(server, version=5) as client:
        await client.connect(unique())
        await client.send(*(client.publish_packet(unique(), b"m", qos=2, id=number) for number in range(1, 1026)))
        while (found := await client.next_packet())[0] == PUBREC:
            assert int.from_bytes(found[1]) <= 1024
        assert (found[0], found[1][0]) == (DISCONNECT, 0x93)


async def test_no_packet_exceeds_the_maximum_packet_size(server):
    async with raw_mqtt(server, version=5) as client:
        await client.connect(unique(), properties=b"\x27\0\0\0\x14")
        await client.send(packet(0x82, b"\0\1\0" + (field("a") + b"\0") * 16))
        await client.expect(packet(DISCONNECT, bytes([TOO_LARGE, 0])))


async def test_strings_are_passed_on_unchanged(server, mqtt5):
    root, client = unique(), await mqtt5(server, "0123456789abcdefghIJKLM")
    await client.subscribe(f"{root}/\ufeffÉ", 1)
    for level in ("É", "\ufeffé", "\ufeffE\u0301", "\ufeffÉ"):
        await client.publish(f"{root}/{level}", "m", 1, ContentType=" text/plain ")
    message = await client.next_message()
    assert (message.topic, message.properties.ContentType) == (f"{root}/\ufeffÉ", " text/plain ")
    await client.expect_nothing()


@pytest.mark.parametrize("qos", [0, 1])
async def test_nats_wildcards_are_literals_in_a_filter(server, mqtt5, qos):
    root, client = unique(), await mqtt5(server)
    await client.publish(f"{root}/retained/a/b", "m", qos, retain=True)
    await client.subscribe(f"{root}/*/>/b", qos)
    for topic in ("a/>/b", "*/a/b", "*/>/b"):
        await client.publish(f"{root}/{topic}", "m", qos)
    assert (await client.next_message()).topic == f"{root}/*/>/b"
    await client.expect_nothing()


async def test_overlapping_subscriptions_each_deliver_with_their_qos_and_identifier(server, mqtt5):
    root, client = unique(), await mqtt5(server)
    await client.subscribe(f"{root}/#", 2, identifier=7)
    await client.subscribe(f"{root}/+", 1, identifier=9)
    await client.publish(f"{root}/a", "m", 2)
    copies = {(each.qos, *each.properties.SubscriptionIdentifier) for each in await client.take(2)}
    assert copies == {(2, 7), (1, 9)}


async def test_mqtt31_client_has_a_session(server, mqtt3):
    topic, name, publisher = unique(), unique(), await mqtt3(server)
    hello = packet(0x10, field("MQIsdp") + b"\3\0\0\0" + field(name))
    async with raw_mqtt(server) as client:
        await client.send(hello, b"\x8a" + client.subscribe_packet(topic, 1)[1:])
        await client.expect(packet(CONNACK, b"\0\0"))
        await client.expect(packet(0x90, b"\0\1\1"))
    await publisher.publish(topic, "queued", 1)
    async with raw_mqtt(server) as client:
        await client.send(hello)
        await client.expect(packet(CONNACK, b"\0\0"))  # 3.1 has no flag for a present session
        assert (await client.next_publish()).payload == b"queued"
    async with raw_mqtt(server) as client:
        await client.send(packet(0x10, field("MQIsdp") + b"\3\2\0\0" + field("")))
        await client.expect_closed(2)


async def test_message_that_expires_in_flight_is_completed(server, mqtt5):
    topic, name, publisher = unique(), unique(), await mqtt5(server)
    expiry = b"\x11\0\0\0\x3c"
    async with raw_mqtt(server, version=5) as client:
        await client.connect(name, properties=expiry)
        await client.subscribe(topic, 2)
        await publisher.publish(topic, "m", 2, MessageExpiryInterval=1)
        sent = await client.next_publish()
    # A retained message with a longer interval shows when the first one has expired.
    await publisher.publish(marker := unique(), "m", 1, retain=True, MessageExpiryInterval=2)
    async with jetstream_client(server) as js:

        async def has_expired():
            found = await js.api_unchecked("STREAM.MSG.GET.$MQTT_rmsgs", last_by_subj=f"$MQTT.rmsgs.{marker}")
            return "error" in found

        assert not await has_expired()
        await eventually(has_expired, what="the retained message to expire")
    async with raw_mqtt(server, version=5) as client:
        await client.connect(name, clean=False, properties=expiry)
        again = await client.next_publish()
        assert (again.id, again.first) == (sent.id, sent.first | DUP)
        await client.send(ack(PUBREC, sent.id))
        await client.expect(ack(PUBREL, sent.id))


async def test_shared_subscription_discards_a_refused_message(server, mqtt5):
    topic, other = unique(), await mqtt5(server)
    async with raw_mqtt(server, version=5) as client:
        await client.connect(unique())
        assert await client.subscribe(f"$share/g/{topic}", 2) == 1
        await other.publish(topic, "refused", 2)
        await client.send(packet(PUBACK, (await client.next_publish()).id.to_bytes(2) + b"\x80"))
        await client.ping()
    await other.subscribe(f"$share/g/{topic}", 1)
    await other.publish(topic, "next", 1)
    assert await other.payloads(1) == [b"next"]
    await other.expect_nothing()


@pytest.mark.parametrize(("offered", "selected"), [("mqttv3.1, mqtt", "mqtt"), ("mqttv3.1", "mqttv3.1")])
async def test_websocket_carries_packets_in_any_binary_frames(offered, selected):
    async with running_server(ServerKind.NATSFLEET, config=mqtt_config() + WEBSOCKET) as server:
        connection = await open_connection(server, port=server.websocket_port)
        request = UpgradeRequest(path="/mqtt", headers={"Sec-WebSocket-Protocol": offered})
        response, rest = await send_upgrade(connection, request)
        assert response.headers["sec-websocket-protocol"] == selected
        stream = WebSocketStream(connection, received=rest)
        client = RawMqtt(stream, 4)
        sent = client.connect_packet("browser") + packet(0xC0)
        await client.send(sent[:5])
        await client.send(sent[5:])
        await client.expect(packet(CONNACK, b"\0\0"))
        await client.expect(packet(0xD0))
        await stream.send_frame(Opcode.TEXT, packet(0xC0))
        await stream.expect_close(1003, "MQTT packets must be sent in binary frames")
        await stream.aclose()


async def test_subscription_does_not_find_a_message_that_its_client_retains_afterwards(server):
    async with raw_mqtt(server) as client:
        await client.connect(unique())
        for topic in (unique() for _ in range(50)):
            await client.send(client.subscribe_packet(f"{topic}/#", 0), client.publish_packet(topic, b"m", flags=1))
            await client.expect(packet(0x90, b"\0\1\0"))
            await client.expect(client.publish_packet(topic, b"m"))
        await client.ping()
