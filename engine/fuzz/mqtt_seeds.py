"""Seeds for `mqtt_parser` and `mqtt_feed`: a subscriber and a publisher in each version, QoS and kind of session."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

from tests.kit.raw_mqtt import DISCONNECT, PUBREL, ack, field, packet, varint

SUBSCRIBER, PUBLISHER, NATS = range(3)
SET_RECORD, ANSWER, WAIT, RECONNECT = (action << 2 for action in range(4, 8))
MESSAGE_PROPERTIES = b"".join(
    (b"\x01\x01\x02\0\0\0\x3c", b"\x03", field("text/plain"), b"\x08", field("r/1"), b"\x09", field(b"\0\xff"))
) + (b"\x26" + field("name") + field("value") + b"\x26" + field("a b") + field(" ü"))
HEADERS = b"NATS/1.0\r\nNmqtt-Pub:0\r\nNmqtt-Response:r/1\r\nNmqtt-Correlation:AA==\r\nNmqtt-Expiry:9\r\nA: b\r\n\r\n"
RECORD = b"\1" + (1).to_bytes(8) + (5).to_bytes(8) + b"\0\1\0\7\1" + (5).to_bytes(8) + b"\0\0"


class Seed(NamedTuple):
    """`packets` is the input of `mqtt_parser`, and `program` that of `mqtt_feed`."""

    name: str
    packets: bytes
    program: bytes


def mqtt_seeds() -> Iterator[Seed]:
    """Yield the seeds."""
    for version, qos, retain, clean in product((4, 5), range(3), (False, True), (False, True)):
        connect, subscribe, publish, leave = _packets(version, qos, retain=retain, clean=clean)
        from_nats = b"HPUB a.b reply %d %d\r\n%sx\r\n" % (len(HEADERS), len(HEADERS) + 1, HEADERS)
        steps = [
            (SET_RECORD, RECORD),
            (SUBSCRIBER, connect + subscribe),
            (ANSWER, b""),
            (PUBLISHER, connect),
            (PUBLISHER, publish),
            *[(ANSWER, b"")] * 3,
            (NATS, from_nats),
            (PUBLISHER, leave),
            (RECONNECT, b""),
        ]
        program = b"".join(bytes([action, len(data)]) + data for action, data in steps) + bytes([WAIT, 40])
        name = f"v{version}-qos{qos}{'-retain' * retain}{'-clean' * clean}"
        yield Seed(name, connect + subscribe + publish + leave, program)


def _packets(version: int, qos: int, *, retain: bool, clean: bool) -> list[bytes]:
    def properties(data: bytes = b"") -> bytes:
        return varint(len(data)) + data if version == 5 else b""

    flags = 0xC4 | clean << 1 | qos << 3 | retain << 5
    head = field("MQTT") + bytes([version, flags, 0, 9]) + properties(b"" if clean else b"\x11\0\0\0\x3c\x21\0\2")
    will = properties(b"\x18\0\0\0\1") + field("a/will") + field("gone")
    filters = field("a/#") + bytes([qos]) + field("$share/g/+/b") + b"\0"
    message = field("a/b") + (b"\0\1" if qos else b"") + properties(MESSAGE_PROPERTIES + b"\x23\0\1") + b"x"
    unsubscribe = packet(0xA2, b"\0\2" + properties() + field("a/#"))
    return [
        packet(0x10, head + field("id") + will + field("user") + field("password")),
        packet(0x82, b"\0\1" + properties(b"\x0b\x07" * retain) + filters),
        packet(0x30 | qos << 1 | retain, message),
        ack(PUBREL, 1) + unsubscribe + packet(0xC0) + packet(DISCONNECT),
    ]
