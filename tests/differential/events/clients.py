"""Raw connections that record what they receive."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from contextlib import AsyncExitStack
from typing import Any

import trio

from tests.differential.events.site import RECOVERY_S, STREAM, Site
from tests.differential.events.transcripts import (
    LAME_DUCK,
    SERVED,
    Kind,
    Observation,
    Transcript,
    describe_status,
    header_fields,
    status_line,
)
from tests.kit.eventually import eventually
from tests.kit.raw_client import Message, RawClient, parse_message, raw_client
from tests.kit.raw_mqtt import PUBLISH, RawMqtt, raw_mqtt
from tests.kit.websocket_client import WebSocketStream, websocket_client

MARKER = b"marker"
"""The payload of the messages that are published once the service is back."""
PULL_EXPIRES_NS = 600 * 10**9
UNBOUNDED_S = float("inf")


class Recorder(ABC):
    """A client that is served once it has received `wanted` markers. `name` is also that of its consumer."""

    def __init__(self, name: str, site: Site, nursery: trio.Nursery, *, wanted: int) -> None:
        self.name, self.site = name, site
        self.is_closed = False
        self._nursery = nursery
        self._wanted = wanted
        self._markers = 0
        self._observations: list[Observation] = []

    async def connect(self) -> None:
        """Connect and subscribe. Like a client library, use the same inbox again after a close."""
        await self._nursery.start(self._run)
        self.is_closed = False

    @abstractmethod
    async def _run(self, task_status: trio.TaskStatus[None]) -> None:
        """Subscribe, report that as started, and record until the close."""

    def record(self, kind: Kind, text: str) -> None:
        self._observations.append(Observation(kind, text))

    def _record_close(self, text: str = "close") -> None:
        self.record(Kind.CONNECTION, text)
        self.is_closed = True

    def _count_marker(self) -> None:
        self._markers += 1
        if self._markers == self._wanted:
            self._observations.append(SERVED)

    def start_recording(self) -> None:
        """Forget the answers with which the client has reached its waiting state."""
        self._observations.clear()

    def transcript(self) -> Transcript:
        if self._markers in (0, self._wanted):
            return Transcript(tuple(self._observations))
        miscounted = Observation(Kind.MISCOUNTED, f"{self._markers} of {self._wanted} messages")
        return Transcript((*(each for each in self._observations if each != SERVED), miscounted))


class NatsRecorder(Recorder):
    """Records what arrives in its inbox. Replies to `unrecorded_inbox` only keep the interest alive."""

    def __init__(self, name: str, site: Site, nursery: trio.Nursery, *, wanted: int) -> None:
        super().__init__(name, site, nursery, wanted=wanted)
        self.inbox, self.unrecorded_inbox = f"inbox.{name}", f"unrecorded.{name}"
        self.deliveries: list[Message] = []
        """The messages other than markers."""
        self.responses = 0
        self.heartbeat: Message | None = None
        """The latest one."""
        self.flow_control_reply = ""
        """The subject on which a stalled consumer waits."""
        self.answers_flow_control = False
        self._client: RawClient
        self._sending = trio.Lock()

    async def _open(self, stack: AsyncExitStack) -> RawClient:
        return await stack.enter_async_context(raw_client(self.site.client_server))

    async def _run(self, task_status: trio.TaskStatus[None]) -> None:
        async with AsyncExitStack() as stack:
            client = self._client = await self._open(stack)
            client.answers_pings = False  # Its answer would not take the lock.
            await client.send_connect(verbose=False, protocol=1, headers=True, no_responders=True)
            subjects = (self.inbox, f"{self.inbox}.>", self.unrecorded_inbox)
            await self._send("".join(f"SUB {each} {each}\r\n" for each in subjects).encode() + b"PING\r\n")
            while item := await client.next_item(within_s=UNBOUNDED_S):
                if item == b"PONG\r\n":
                    task_status.started()
                elif item == b"PING\r\n":
                    await self._send(b"PONG\r\n")
                else:
                    await self._on_item(item)
            self._record_close(self._describe_close())

    def _describe_close(self) -> str:
        return "close"

    async def _on_item(self, item: bytes) -> None:
        if item.startswith(b"INFO "):
            # Each change of the cluster repeats the INFO.
            if json.loads(item[5:]).get("ldm") and LAME_DUCK not in self._observations:
                self._observations.append(LAME_DUCK)
        elif not item.startswith((b"MSG ", b"HMSG ")):
            self.record(Kind.CONNECTION, item.decode().strip())
        elif (message := parse_message(item)).sid != self.unrecorded_inbox:
            await self._on_message(message)

    async def _on_message(self, message: Message) -> None:
        if status_line(message).startswith("100"):
            await self._on_control_message(message)
        elif status_line(message):
            self.record(Kind.TOLD, describe_status(message))
        elif message.payload == MARKER:
            self._count_marker()
        elif message.reply:
            self.deliveries.append(message)
        else:
            self._on_response(message.json() if message.payload else {})

    async def _on_control_message(self, message: Message) -> None:
        if not message.reply:
            self.heartbeat = message
        if reply := message.reply or header_fields(message).get("Nats-Consumer-Stalled"):
            self.flow_control_reply = reply
            if self.answers_flow_control:
                await self.publish(reply)

    def _on_response(self, body: dict[str, Any]) -> None:
        self.responses += 1
        if "error" in body:
            self.record(Kind.TOLD, f"error {body['error'].get('err_code')}")
        elif body.get("type") == "gap":
            self.record(Kind.TOLD, "gap")
        elif body.get("count", 2) != 2:
            self.record(Kind.MISCOUNTED, f"a batch of {body['count']}")
        elif body.get("type") != "ack":
            self._observations.append(SERVED)

    async def _send(self, data: bytes) -> None:
        async with self._sending:
            await self._client.send(data)

    async def publish(self, subject: str, payload: bytes = b"", *, reply: str = "", headers: bytes = b"") -> None:
        sizes = f"{len(headers)} {len(headers) + len(payload)}" if headers else str(len(payload))
        line = " ".join(filter(None, ("HPUB" if headers else "PUB", subject, reply, sizes)))
        await self._send(f"{line}\r\n".encode() + headers + payload + b"\r\n")

    async def pull(self, *, inbox: str = "", **request: int | str) -> None:
        body = json.dumps({"batch": 1, "expires": PULL_EXPIRES_NS, **request}).encode()
        subject = f"{self.site.api_prefix}.CONSUMER.MSG.NEXT.{STREAM}.{self.name}"
        await self.publish(subject, body, reply=inbox or self.inbox)


class WebSocketRecorder(NatsRecorder):
    """Also records the close frame."""

    async def _open(self, stack: AsyncExitStack) -> RawClient:
        return await stack.enter_async_context(websocket_client(self.site.client_server))

    def _describe_close(self) -> str:
        assert isinstance(self._client.stream, WebSocketStream)
        if (payload := self._client.stream.close_payload) is None:
            return "close without a frame"
        return f"close {int.from_bytes(payload[:2])} {payload[2:].decode()}"


class MqttRecorder(Recorder):
    """An MQTT 3.1.1 subscriber with QoS 0."""

    async def _run(self, task_status: trio.TaskStatus[None]) -> None:
        async with AsyncExitStack() as stack:

            async def try_to_subscribe() -> RawMqtt | None:
                """A server refuses or drops its clients until the streams for sessions have leaders."""
                client = await stack.enter_async_context(raw_mqtt(self.site.client_server))
                try:
                    await client.connect("")
                    await client.subscribe(f"inbox/{self.name}", 0)
                except (AssertionError, IndexError, trio.TooSlowError, trio.BrokenResourceError):
                    return None
                return client

            client = await eventually(try_to_subscribe, within_s=RECOVERY_S, what="an MQTT session")
            assert client is not None
            task_status.started()
            while first := (await client.next_packet(within_s=UNBOUNDED_S))[0]:
                if first == PUBLISH:
                    self._count_marker()
                else:
                    self.record(Kind.CONNECTION, f"packet {first:#x}")
            self._record_close()
