"""MQTT devices that publish into the ledger. The history records a PUBACK or PUBREC as it records a PubAck."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

import trio

from tests.faults.history.clients import CONNECTION_ERRORS, RECONNECT_S, Recorder
from tests.faults.history.records import Connection, Publish, Request, Stream
from tests.faults.history.streams import list_subjects
from tests.kit.eventually import every
from tests.kit.raw_client import open_connection
from tests.kit.raw_mqtt import CONNACK, DUP, PUBACK, PUBCOMP, PUBREC, PUBREL, RawMqtt, ack
from tests.simulator.cluster import TIMEOUT_S, Cluster
from tests.simulator.marks import LeftOutError, action
from tests.simulator.nodes import MQTT_PORT, Node
from tests.simulator.streams import LEDGER, SIZE_LIMIT, Scaled, Setting

STREAMS_OF_MQTT = ("$MQTT_msgs", "$MQTT_rmsgs", "$MQTT_sessions")
MQTT_3, MQTT_5 = 4, 5
"""The protocol levels in CONNECT."""
_SESSION_EXPIRY_NEVER = b"\x11\xff\xff\xff\xff"
_FIRST_FAILURE_CODE = 0x80
Qos = int


@dataclass(frozen=True)
class MqttPublish(Publish):
    qos: int = 1


class Device:
    """A persistent session on one node. After a reconnect it repeats what is unanswered, as the protocol demands."""

    def __init__(self, node: Node, version: int, recorder: Recorder) -> None:
        self._node, self._version, self._recorder = node, version, recorder
        self._link: tuple[Connection, RawMqtt] | None = None
        self._writing = trio.StrictFIFOLock()
        self._last_id = 0
        self._unanswered: dict[int, Request] = {}
        self._unreleased: list[int] = []
        """The packet identifiers that have a PUBREC and no PUBCOMP."""

    @property
    def is_idle(self) -> bool:
        return self._link is not None and not self._unanswered and not self._unreleased

    async def run(self) -> None:
        """Stay connected and record the answers, until cancelled."""
        async for _ in every(RECONNECT_S):
            with suppress(*CONNECTION_ERRORS, trio.BrokenResourceError):
                async with await open_connection(self._node, port=MQTT_PORT) as stream:
                    await self._serve(RawMqtt(stream, self._version))

    async def _serve(self, mqtt: RawMqtt) -> None:
        await mqtt.send(mqtt.connect_packet(f"device-{self._node.name}", clean=False, properties=_SESSION_EXPIRY_NEVER))
        kind, body = await mqtt.next_packet()
        if kind != CONNACK or body[1]:
            return
        # MQTT 3.1.1 can only disconnect a device whose message is too large, so that one is not repeated.
        self._unanswered = {id: each for id, each in self._unanswered.items() if not each.operation.padding}
        await mqtt.send(*(ack(PUBREL, id) for id in self._unreleased))
        await mqtt.send(*(_encode(mqtt, id, request, flags=DUP) for id, request in self._unanswered.items()))
        self._link = Connection(next(self._recorder.connection_numbers), self._node.name), mqtt
        try:
            while True:
                kind, body = await mqtt.next_packet(within_s=float("inf"))
                if kind not in (PUBACK, PUBREC, PUBCOMP):
                    return
                await self._record_answer(mqtt, kind, body)
        finally:
            self._link = None

    async def _record_answer(self, mqtt: RawMqtt, kind: int, body: bytes) -> None:
        id, code = int.from_bytes(body[:2]), int.from_bytes(body[2:3])
        if kind == PUBCOMP:
            self._unreleased.remove(id)
            return
        request = self._unanswered.pop(id)
        if code >= _FIRST_FAILURE_CODE:
            request.error = f"reason code {code:#x}"
            return
        request.succeeded_at = self._recorder.now()
        if kind == PUBREC:
            self._unreleased.append(id)
            async with self._writing:
                await mqtt.send(ack(PUBREL, id))

    async def send(self, stream: Stream, operation: MqttPublish) -> Request | None:
        """Publish without waiting for the answer. Return None if the device has no connection."""
        async with self._writing:
            if self._link is None:
                return None
            (connection, mqtt), requests = self._link, self._recorder.history.requests
            request = Request(len(requests), connection, stream, operation, self._recorder.now())
            requests.append(request)
            self._last_id += 1
            self._unanswered[self._last_id] = request
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await mqtt.send(_encode(mqtt, self._last_id, request))
            return request


def _encode(mqtt: RawMqtt, id: int, request: Request, *, flags: int = 0) -> bytes:
    operation = request.operation
    payload = f"{request.number}{' ' * operation.padding}".encode()
    return mqtt.publish_packet(operation.subject.replace(".", "/"), payload, qos=operation.qos, id=id, flags=flags)


class Devices:
    """With the setting `mqtt`, each node has a device. Those of n2 and n4 use MQTT 3.1.1, and the others MQTT 5."""

    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self._cluster = cluster
        self.by_node: dict[str, Device] = {}
        if Setting.MQTT in cluster.settings:
            for number, node in enumerate(cluster.servers.values(), 1):
                self.by_node[node.name] = Device(node, MQTT_5 if number % 2 else MQTT_3, recorder)

    @action
    async def publish_mqtt(self, stream: Scaled, via: Node, qos: Qos, count: int) -> None:
        device, subjects = self._find(via), list_subjects(stream)
        for number in range(count):
            await device.send(stream, MqttPublish(subjects[number % len(subjects)], qos=qos))

    @action
    async def publish_mqtt_refused(self, stream: Scaled, via: Node, qos: Qos) -> None:
        """Publish a message that is too large for the stream, so that any acknowledgement is false."""
        await self._find(via).send(stream, MqttPublish(list_subjects(stream)[0], padding=SIZE_LIMIT, qos=qos))

    def _find(self, node: Node) -> Device:
        if node.name not in self.by_node:
            raise LeftOutError("the script lacks the setting mqtt")
        return self.by_node[node.name]

    async def find_problem(self, via: str) -> str:
        """Return why a device is not done with its earlier messages, or gets no acknowledgement for a new one."""
        device = self.by_node[via]
        if not device.is_idle:
            return "it has no connection, or unanswered packets"
        request = await device.send(LEDGER, MqttPublish(list_subjects(LEDGER)[0]))
        with trio.move_on_after(TIMEOUT_S):
            async for _ in every(RECONNECT_S):
                if request and request.has_succeeded:
                    return ""
        return "it gets no PUBACK"
