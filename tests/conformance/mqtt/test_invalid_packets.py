"""An invalid packet closes its connection and no other."""

import pytest

from tests.kit.mqtt import unique
from tests.kit.raw_mqtt import field, packet, raw_mqtt, varint

MALFORMED, TOO_LARGE = 0x81, 0x95
CONNECT = field("MQTT") + b"\x04\x02\0\0"


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (packet(0xC0), None),
        (b"GET /mqtt HTTP/1.1\r\n" + b"x" * 80, None),
        (packet(0x10, field("MQTT") + b"\x09\x02\0\0" + field("c")), 1),
        (packet(0x10, field("HTTP") + b"\x04\x02\0\0" + field("c")), None),
        (packet(0x10, field("MQTT") + b"\x04\x03\0\0" + field("c")), None),
        (b"\x10\xff\xff\xff\xff\x01", None),
    ],
    ids=["ping", "http", "level", "name", "reserved-flag", "length"],
)
async def test_invalid_first_packet(server, sent, code):
    async with raw_mqtt(server) as client:
        await client.send(sent)
        await client.expect_closed(code)


@pytest.mark.parametrize(
    "sent",
    [
        packet(0x10, CONNECT + field("c")),
        packet(0x36, field("a") + b"\0\1"),
        packet(0x32, field("a") + b"\0\0"),
        packet(0x30, field("a/+")),
        packet(0x30, field("")),
        packet(0x30, field(b"\xff")),
        packet(0x30, field("a") + bytes(1 << 20)),
        packet(0x80, b"\0\1" + field("a") + b"\0"),
        packet(0x82, b"\0\1"),
        packet(0x82, b"\0\1" + field("a") + b"\3"),
        packet(0x00),
    ],
    ids=[
        "connect",
        "qos3",
        "id0",
        "wildcard",
        "empty",
        "utf8",
        "size",
        "flags",
        "no-filter",
        "sub-qos3",
        "type",
    ],
)
async def test_invalid_packet_closes_only_its_connection(server, mqtt3, sent):
    bystander, will = await mqtt3(server), unique()
    await bystander.subscribe(will)
    async with raw_mqtt(server) as client:
        await client.connect(unique(), will=will)
        await client.send(sent)
        await client.expect_closed()
    assert await bystander.payloads(1) == [b"gone"]


async def test_packets_may_arrive_byte_by_byte(server):
    topic = unique()
    async with raw_mqtt(server) as client:
        published = client.publish_packet(topic, b"x" * 200)
        for byte in client.connect_packet(unique()) + client.subscribe_packet(topic, 0) + published:
            await client.send(bytes([byte]))
        assert [(await client.next_packet())[0] for _ in range(2)] == [0x20, 0x90]
        await client.expect(published)


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (packet(0x30, field("a") + b"\x02\x7f\0"), MALFORMED),
        (packet(0x30, field(b"\xff") + b"\0"), MALFORMED),
        (b"\x30" + varint(8 << 20), TOO_LARGE),
    ],
    ids=["unknown-property", "utf8", "size"],
)
async def test_mqtt5_client_is_told_the_reason(broker, sent, code):
    async with raw_mqtt(broker, version=5) as client:
        await client.connect(unique())
        await client.send(sent)
        await client.expect_closed(code)
