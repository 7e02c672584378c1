"""An MQTT connection that sends and expects single packets, for what a client library hides or refuses to do."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import NamedTuple

import trio

from tests.kit.mqtt import WITHIN_S, mqtt_port
from tests.kit.servers import Server

CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBACK, DISCONNECT = 0x20, 0x30, 0x40, 0x50, 0x62, 0x70, 0x90, 0xE0
DUP = 0x08


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def field(data: bytes | str) -> bytes:
    data = data.encode() if isinstance(data, str) else data
    return len(data).to_bytes(2) + data


def packet(first: int, body: bytes = b"") -> bytes:
    return bytes([first]) + varint(len(body)) + body


def ack(kind: int, packet_id: int) -> bytes:
    return packet(kind, packet_id.to_bytes(2))


class Publish(NamedTuple):
    first: int
    topic: str
    id: int
    payload: bytes


class RawMqtt:
    def __init__(self, stream: trio.SocketStream, version: int) -> None:
        self.stream = stream
        self._version = version
        self._buffer = bytearray()

    def _properties(self, properties: bytes = b"") -> bytes:
        return varint(len(properties)) + properties if self._version == 5 else b""

    def connect_packet(
        self, client_id: str, *, clean: bool = True, keep_alive: int = 0, will: str = "", properties: bytes = b""
    ) -> bytes:
        flags = clean << 1 | bool(will) << 2
        head = field("MQTT") + bytes([self._version, flags]) + keep_alive.to_bytes(2) + self._properties(properties)
        tail = self._properties() + field(will) + field("gone") if will else b""
        return packet(0x10, head + field(client_id) + tail)

    def publish_packet(
        self, topic: bytes | str, payload: bytes, *, qos: int = 0, id: int = 1, flags: int = 0, properties: bytes = b""
    ) -> bytes:
        body = field(topic) + (id.to_bytes(2) if qos else b"") + self._properties(properties) + payload
        return packet(PUBLISH | qos << 1 | flags, body)

    def subscribe_packet(self, topic: str, options: int) -> bytes:
        return packet(0x82, b"\0\1" + self._properties() + field(topic) + bytes([options]))

    async def unsubscribe(self, topic: str) -> None:
        await self.send(packet(0xA2, b"\0\2" + self._properties() + field(topic)))
        first, body = await self.next_packet()
        assert (first, body[:2]) == (0xB0, b"\0\2")

    async def send(self, *packets: bytes) -> None:
        await self.stream.send_all(b"".join(packets))

    async def connect(self, client_id: str, **options: object) -> bool:
        """Connect, and return whether the session was present."""
        await self.send(self.connect_packet(client_id, **options))
        first, body = await self.next_packet()
        assert (first, body[1]) == (CONNACK, 0), body
        return bool(body[0])

    async def subscribe(self, topic: str, options: int) -> int:
        await self.send(self.subscribe_packet(topic, options))
        first, body = await self.next_packet()
        assert first == SUBACK
        return body[-1]

    async def next_packet(self, *, within_s: float = WITHIN_S) -> tuple[int, bytes]:
        """Return the first byte and the body, or 0 once the connection is closed."""
        with trio.fail_after(within_s):
            while (found := self._take()) is None:
                try:
                    data = await self.stream.receive_some()
                except trio.BrokenResourceError:
                    data = b""
                if not data:
                    return 0, b""
                self._buffer += data
        return found

    def _take(self) -> tuple[int, bytes] | None:
        length = 0
        for at, byte in enumerate(self._buffer[1:5]):
            length |= (byte & 0x7F) << 7 * at
            if byte < 0x80:
                if len(self._buffer) < (end := at + 2 + length):
                    return None
                found = self._buffer[0], bytes(self._buffer[at + 2 : end])
                del self._buffer[:end]
                return found
        return None

    async def expect(self, expected: bytes) -> None:
        assert packet(*await self.next_packet()) == expected

    async def next_publish(self, *, within_s: float = WITHIN_S) -> Publish:
        """Return the next packet, which must be a PUBLISH with QoS 1 or 2 and without properties."""
        first, body = await self.next_packet(within_s=within_s)
        assert first & 0xF0 == PUBLISH and first & 0x06, (first, body)
        end = 2 + int.from_bytes(body[:2])
        return Publish(
            first, body[2:end].decode(), int.from_bytes(body[end : end + 2]), body[end + 2 + (self._version == 5) :]
        )

    async def ping(self) -> None:
        """Prove that the server has sent nothing else so far."""
        await self.send(packet(0xC0))
        await self.expect(packet(0xD0))

    async def expect_closed(self, code: int | None = None) -> None:
        """Expect the end of the connection, after a CONNACK or DISCONNECT with `code` if one is given."""
        if code is not None:
            first, body = await self.next_packet()
            assert first in (CONNACK, DISCONNECT) and body[first == CONNACK] == code, (first, body)
        assert await self.next_packet() == (0, b"")


@asynccontextmanager
async def raw_mqtt(broker: Server | int, *, version: int = 4) -> AsyncIterator[RawMqtt]:
    port = mqtt_port(broker) if isinstance(broker, Server) else broker
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        yield RawMqtt(stream, version)
