"""Valid MQTT packets, in parts that can be mutated before their length is encoded."""

from __future__ import annotations

from typing import Final

from tests.fuzz.live.setups import Json
from tests.kit.raw_mqtt import field, packet, varint

FIELD_BYTES_MAX: Final = 0xFFFF
PING: Final = packet(0xC0)
PING_RESPONSE: Final = packet(0xD0)

_SESSION_EXPIRY: Final = b"\x11\0\0\0\x02"
_CONNECT_PROPERTIES: Final = _SESSION_EXPIRY + b"\x21\0\x0a\x27\0\1\0\0\x22\0\x05\x26" + field("k") + field("v")
_PUBLISH_PROPERTIES: Final = (
    b"\x01\x01\x02\0\0\0\x05\x03"
    + field("text")
    + b"\x08"
    + field("r/a")
    + b"\x09"
    + field("c")
    + b"\x26"
    + 2 * field("k")
)


def _properties(version: int, properties: bytes = b"") -> bytes:
    return varint(len(properties)) + properties if version == 5 else b""


def connect(login: Json, *, version: int, client_id: str, is_clean: bool = False) -> bytes:
    """Return a CONNECT with a retained will."""
    head = field("MQTT") + bytes([version, 0xEC | is_clean << 1, 0, 60]) + _properties(version, _CONNECT_PROPERTIES)
    will = _properties(version, b"\x18\0\0\0\x01" + _PUBLISH_PROPERTIES) + field("m/will") + field("gone")
    password = str(login.get("jwt") or login.get("pass", "")).encode()[:FIELD_BYTES_MAX]
    credentials = field(str(login.get("user", "any"))) + field(password)
    return packet(0x10, head + field(client_id) + will + credentials)


def operations(version: int) -> list[bytes]:
    publish, none = _properties(version, _PUBLISH_PROPERTIES), _properties(version)
    return [
        packet(0x82, b"\0\1" + _properties(version, b"\x0b\x07") + field("m/#") + b"\1" + field("+/b") + b"\2"),
        packet(0x82, b"\0\2" + none + field("$share/g/m/+") + b"\1"),
        packet(0x30, field("m/a") + _properties(version, b"\x23\0\1") + b"zero"),
        packet(0x33, field("m/b") + b"\0\3" + publish + b"retained"),
        packet(0x34, field("m/c") + b"\0\4" + publish + b"two"),
        *(packet(first, b"\0\1") for first in (0x40, 0x50, 0x70)),
        packet(0x62, b"\0\4"),
        packet(0xA2, b"\0\5" + none + field("m/#")),
        packet(0xE0, b"\4" + _properties(version, _SESSION_EXPIRY) if version == 5 else b""),
    ]


def body_of(encoded: bytes) -> bytes:
    """Return what follows a packet's fixed header."""
    return encoded[next(at for at in range(1, len(encoded)) if encoded[at] < 0x80) + 1 :]
