"""MQTT brokers under test, and paho clients that record what they receive."""

from __future__ import annotations

import re
import socket
import ssl
import subprocess
import uuid
from collections import deque
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any

from paho.mqtt.client import CallbackAPIVersion, Client, MQTTMessage, MQTTv5, MQTTv311
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from paho.mqtt.subscribeoptions import SubscribeOptions

from tests.kit.eventually import eventually, eventually_blocking
from tests.kit.jetstream import JETSTREAM
from tests.kit.ports import free_ports
from tests.kit.servers import Server
from tests.kit.tools import find_tool

WITHIN_S = 15.0
WEBSOCKET = 'websocket { listen: "127.0.0.1:-1", no_tls: true }\n'
_LISTENING = re.compile(r"Listening for MQTT clients on \w+://\S+:(\d+)")


def mqtt_block(options: str = "") -> str:
    return f'mqtt {{ listen: "127.0.0.1:-1"\n{options} }}\n'


def mqtt_config(options: str = "") -> str:
    """Return the configuration of a standalone server with MQTT."""
    return JETSTREAM + mqtt_block(options)


def mqtt_port(server: Server) -> int:
    """Return the MQTT port, which nats-server reports only in its log."""
    return int(eventually_blocking(lambda: _LISTENING.search(server.log_text()), what="the MQTT listener").group(1))


def unique(prefix: str = "t") -> str:
    """Return a topic level or client ID that no other test uses."""
    return f"{prefix}{uuid.uuid4().hex[:12]}"


def properties(packet: int = PacketTypes.PUBLISH, **values: Any) -> Properties:
    result = Properties(packet)
    for name, value in values.items():
        setattr(result, name, value)
    return result


@contextmanager
def mosquitto_broker(directory: Path, config: str = "") -> Iterator[int]:
    """Run the mosquitto broker and yield its port."""
    (port,) = free_ports(1)
    path = directory / "mosquitto.conf"
    path.write_text(f"user root\nlistener {port} 127.0.0.1\nallow_anonymous true\n{config}\n")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([find_tool("mosquitto"), "-c", str(path)]) as process:
        try:
            eventually_blocking(is_listening, what="mosquitto")
            yield port
        finally:
            process.kill()


class MqttClient:
    """A paho client on its own thread. It does not reconnect."""

    def __init__(self, client_id: str, *, version: int, clean: bool, websocket: bool, manual_ack: bool) -> None:
        self.client_id = client_id
        self.version = version
        self.paho = Client(
            CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if version == 5 else clean,
            protocol=MQTTv5 if version == 5 else MQTTv311,
            transport="websockets" if websocket else "tcp",
            reconnect_on_failure=False,
            manual_ack=manual_ack,
        )
        self.messages: deque[MQTTMessage] = deque()
        self.connack: tuple[bool, ReasonCode, Properties] | None = None
        self.disconnect_reason: ReasonCode | None = None
        self._acks: dict[int, list[int]] = {}
        self.paho.on_message = lambda _client, _data, message: self.messages.append(message)
        self.paho.on_connect = self._on_connect
        self.paho.on_disconnect = self._on_disconnect
        self.paho.on_subscribe = self.paho.on_unsubscribe = self._on_ack
        self.paho.on_publish = lambda client, data, mid, code, more: self._on_ack(client, data, mid, [code], more)

    def _on_connect(self, _client: Client, _data: None, flags: Any, code: ReasonCode, more: Properties) -> None:
        self.connack = (flags.session_present, code, more)

    def _on_disconnect(self, _client: Client, _data: None, _flags: Any, code: ReasonCode, _more: Properties) -> None:
        self.disconnect_reason = self.disconnect_reason or code

    def _on_ack(self, _client: Client, _data: None, mid: int, codes: list[ReasonCode], _more: Properties) -> None:
        self._acks[mid] = [code.value for code in codes]

    @property
    def session_present(self) -> bool:
        assert self.connack is not None
        return self.connack[0]

    @property
    def code(self) -> int | None:
        """The reason code of CONNACK, which paho translates for 3.1.1."""
        return None if self.connack is None else self.connack[1].value

    async def _ack(self, mid: int | None) -> list[int]:
        await eventually(lambda: mid in self._acks, within_s=WITHIN_S, what=f"an ack for {self.client_id}")
        return self._acks.pop(mid)

    async def subscribe(self, topic: str, qos: int = 0, *, identifier: int = 0, **options: Any) -> int:
        """Return the granted QoS or the reason code."""
        if self.version == 5:
            more = properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=identifier) if identifier else None
            _, mid = self.paho.subscribe(topic, options=SubscribeOptions(qos, **options), properties=more)
        else:
            _, mid = self.paho.subscribe(topic, qos)
        return (await self._ack(mid))[0]

    async def unsubscribe(self, topic: str) -> list[int]:
        return await self._ack(self.paho.unsubscribe(topic)[1])

    def send(self, topic: str, payload: bytes | str = b"", qos: int = 0, *, retain: bool = False, **values: Any) -> int:
        """Publish without waiting. `values` are MQTT 5 properties."""
        return self.paho.publish(topic, payload, qos, retain, properties(**values) if values else None).mid

    async def publish(self, topic: str, payload: bytes | str = b"", qos: int = 0, **options: Any) -> int:
        """Publish, wait for the last acknowledgement, and return its reason code."""
        return (await self._ack(self.send(topic, payload, qos, **options)))[0]

    async def publish_all(self, topic: str, payloads: list[bytes], qos: int) -> None:
        for mid in [self.send(topic, payload, qos) for payload in payloads]:
            assert await self._ack(mid) == [0]

    async def next_message(self, *, within_s: float = WITHIN_S) -> MQTTMessage:
        await eventually(lambda: self.messages, within_s=within_s, what=f"a message for {self.client_id}")
        return self.messages.popleft()

    async def take(self, count: int) -> list[MQTTMessage]:
        await eventually(lambda: len(self.messages) >= count, within_s=3 * WITHIN_S, what=f"{count} messages")
        return [self.messages.popleft() for _ in range(count)]

    async def payloads(self, count: int) -> list[bytes]:
        return [message.payload for message in await self.take(count)]

    async def expect_nothing(self) -> None:
        """Assert that nothing arrives before a marker that takes the path of stored messages."""
        topic = unique("marker")
        await self.subscribe(topic, 1)
        await self.publish(topic, "marker", 1)
        message = await self.next_message()
        self.paho.ack(message.mid, message.qos)
        assert message.topic == topic, f"unexpected message on {message.topic}: {message.payload!r}"
        await self.unsubscribe(topic)

    async def closed(self, *, within_s: float = WITHIN_S) -> int:
        """Wait until the connection has ended, and return paho's reason code."""
        await eventually(lambda: self.disconnect_reason is not None, within_s=within_s, what="the connection to close")
        return self.disconnect_reason.value

    async def disconnect(self, code: int = 0, **values: Any) -> None:
        reason = ReasonCode(PacketTypes.DISCONNECT, identifier=code) if code or values else None
        self.paho.disconnect(reason, properties(PacketTypes.DISCONNECT, **values) if values else None)
        await self.closed()

    def cut(self) -> None:
        """End the connection without DISCONNECT."""
        if (connection := self.paho.socket()) is not None:
            with suppress(OSError):
                socket.socket.shutdown(getattr(connection, "_socket", connection), socket.SHUT_RDWR)

    def discard(self) -> None:
        self.cut()
        # paho's thread clears the attribute that this call joins, if it ends at that very moment.
        with suppress(AttributeError):
            self.paho.loop_stop()


class MqttClients:
    """Opens clients, and discards them when the test ends."""

    def __init__(self, stack: ExitStack, version: int) -> None:
        self._stack = stack
        self._version = version

    async def __call__(self, broker: Server | int, client_id: str | None = None, **options: Any) -> MqttClient:
        """Connect a client that the broker must accept. Takes the options of `attempt`."""
        client = await self.attempt(broker, client_id, **options)
        assert client.code == 0, f"{client.connack=} {broker.log_text()[-2000:] if isinstance(broker, Server) else ''}"
        return client

    async def attempt(
        self,
        broker: Server | int,
        client_id: str | None = None,
        *,
        version: int = 0,
        clean: bool = True,
        keep_alive: int = 60,
        user: str | None = None,
        password: str | None = None,
        will: dict[str, Any] | None = None,
        tls: ssl.SSLContext | None = None,
        websocket: bool = False,
        manual_ack: bool = False,
        **values: Any,
    ) -> MqttClient:
        """Connect, and wait for CONNACK or the end of the connection. `values` are MQTT 5 properties."""
        version, client_id = version or self._version, unique("c") if client_id is None else client_id
        client = MqttClient(client_id, version=version, clean=clean, websocket=websocket, manual_ack=manual_ack)
        self._stack.callback(client.discard)
        client.paho.username_pw_set(user, password)
        if will is not None:
            client.paho.will_set(**will)
        if tls is not None:
            client.paho.tls_set_context(tls)
        if isinstance(broker, Server):
            broker = broker.websocket_port if websocket else mqtt_port(broker)
        more = {"clean_start": clean, "properties": properties(PacketTypes.CONNECT, **values)} if version == 5 else {}
        client.paho.connect("127.0.0.1", broker, keep_alive, **more)
        client.paho.loop_start()
        await eventually(
            lambda: client.connack or client.disconnect_reason is not None, within_s=2 * WITHIN_S, what="CONNACK"
        )
        return client


@asynccontextmanager
async def mqtt_clients(version: int) -> AsyncIterator[MqttClients]:
    with ExitStack() as stack:
        yield MqttClients(stack, version)
