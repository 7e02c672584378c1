"""The stream EVENTS of a simulated site, and the push consumer that the hub's source has on it. It does no I/O."""

from __future__ import annotations

import bisect
import json
import re
import secrets
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from natsfleet.shared.wire.copy_requests import PROBE_BODY
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.many_sites.frames import Frame, encode_leaf_message

FLOW_CONTROL_MESSAGES: Final = 32
"""The window is much smaller than a real server's, so that a run with few events has flow control."""
_IDENTITY: Final = "Nats-Stream-Identity"
_RESPONSE_TYPE: Final = "io.nats.jetstream.api.v1.consumer_create_response"
_TIME: Final = re.compile(r"([^.]+?)(?:\.(\d+))?(Z|[+-]\d\d:\d\d)")


class Event(NamedTuple):
    time_ns: int
    payload: bytes


@dataclass(slots=True, kw_only=True)
class _Consumer:
    name: str
    deliver: str
    heartbeat_s: float
    inactive_s: float
    stream_seq: int
    active_s: float
    """When it was created, or last sent something."""
    wanted_s: float
    """When it was created, or last had interest."""
    consumer_seq: int = 0
    stalled_on: str = ""


def format_event_subject(site: str) -> str:
    return f"events.{site}.door"


def _parse_time_ns(text: str) -> int:
    found = _TIME.fullmatch(text)
    assert found, text
    return int(datetime.fromisoformat(found[1] + found[3]).timestamp()) * 10**9 + int((found[2] or "").ljust(9, "0"))


class Origin:
    """Keeps all events. `has_interest` tells whether the hub subscribes to a subject."""

    def __init__(self, site: str, send: Callable[[bytes], None], has_interest: Callable[[str], bool]) -> None:
        self.events: list[Event] = []
        self._site = site
        self._send = send
        self._has_interest = has_interest
        self._identity = secrets.token_hex(4)
        self._consumer: _Consumer | None = None

    def append(self, payload: bytes) -> None:
        self.events.append(Event(time.time_ns(), payload))
        self.deliver()

    def on_request(self, request: Frame) -> None:
        """Answer a request to the site's JetStream API."""
        headers = ""
        if ".API.CONSUMER.DELETE.EVENTS." in request.subject:
            if self._consumer and request.subject.endswith(f".{self._consumer.name}"):
                self._consumer = None
            response: dict[str, Any] = {"success": True}
        elif ".API.CONSUMER.CREATE.EVENTS" not in request.subject:
            raise AssertionError(f"a simulated site cannot answer {request.subject}")
        elif request.payload == PROBE_BODY:
            error = {"code": 400, "err_code": ErrorCode.INVALID_JSON, "description": "invalid JSON"}
            response = {"type": _RESPONSE_TYPE, "error": error}
        elif request.find_header(_IDENTITY) not in ("", self._identity):
            text = f"consumer's stream identity does not match: {self._identity}"
            response = {
                "type": _RESPONSE_TYPE,
                "error": {"code": 400, "err_code": ErrorCode.STREAM_IDENTITY_MISMATCH, "description": text},
            }
        else:
            response = self._create_consumer(json.loads(request.payload)["config"])
            headers = f"NATS/1.0\r\n{_IDENTITY}: {self._identity}\r\n\r\n"
        if request.reply:
            self._send(encode_leaf_message(request.reply, json.dumps(response).encode(), headers=headers))
        self.deliver()

    def _create_consumer(self, config: dict[str, Any]) -> dict[str, Any]:
        match config.get("deliver_policy", "all"):
            case "all":
                after = 0
            case "by_start_sequence":
                after = min(config["opt_start_seq"] - 1, len(self.events))
            case "by_start_time":
                start_ns = _parse_time_ns(config["opt_start_time"])
                after = bisect.bisect_left(self.events, start_ns, key=lambda event: event.time_ns)
            case policy:
                raise AssertionError(f"a simulated site has no deliver policy {policy}")
        self._consumer = _Consumer(
            name=config.get("name") or secrets.token_hex(4),
            deliver=config["deliver_subject"],
            heartbeat_s=config["idle_heartbeat"] / 1e9,
            inactive_s=config["inactive_threshold"] / 1e9,
            stream_seq=after,
            active_s=time.monotonic(),
            wanted_s=time.monotonic(),
        )
        position = {"consumer_seq": 0, "stream_seq": after}
        return {
            "type": _RESPONSE_TYPE,
            "stream_name": "EVENTS",
            "name": self._consumer.name,
            "created": datetime.now(UTC).isoformat(),
            "config": config,
            "delivered": position,
            "ack_floor": position,
            "num_pending": len(self.events) - after,
        }

    def on_flow_control(self, subject: str) -> None:
        if self._consumer and self._consumer.stalled_on == subject:
            self._consumer.stalled_on = ""
            self.deliver()

    def deliver(self) -> None:
        """Send the events that the consumer has not delivered, as far as flow control allows."""
        if not (consumer := self._consumer) or not self._has_interest(consumer.deliver):
            return
        scope = f"{self._site}.account.EVENTS.{consumer.name}"
        while consumer.stream_seq < len(self.events) and not consumer.stalled_on:
            event, consumer.active_s = self.events[consumer.stream_seq], time.monotonic()
            consumer.stream_seq += 1
            consumer.consumer_seq += 1
            position = f"{consumer.stream_seq}.{consumer.consumer_seq}.{event.time_ns}"
            ack = f"$JS.ACK.{scope}.1.{position}.{len(self.events) - consumer.stream_seq}"
            reply = f"{ack}@{format_event_subject(self._site)}"
            self._send(encode_leaf_message(consumer.deliver, event.payload, reply=reply))
            if consumer.consumer_seq % FLOW_CONTROL_MESSAGES == 0:
                consumer.stalled_on = f"$JS.FC.{scope}.{secrets.token_hex(2)}"
                headers = "NATS/1.0 100 FlowControl Request\r\n\r\n"
                self._send(encode_leaf_message(consumer.deliver, reply=consumer.stalled_on, headers=headers))

    def tick(self, now_s: float) -> None:
        """Send a heartbeat, or remove a consumer that has been without interest for too long."""
        if not (consumer := self._consumer):
            return
        if self._has_interest(consumer.deliver):
            consumer.wanted_s = now_s
            if now_s >= consumer.active_s + consumer.heartbeat_s:
                consumer.active_s = now_s
                stalled = f"Nats-Consumer-Stalled: {consumer.stalled_on}\r\n" if consumer.stalled_on else ""
                position = f"Nats-Last-Consumer: {consumer.consumer_seq}\r\nNats-Last-Stream: {consumer.stream_seq}\r\n"
                headers = f"NATS/1.0 100 Idle Heartbeat\r\n{position}{stalled}\r\n"
                self._send(encode_leaf_message(consumer.deliver, headers=headers))
        elif now_s >= consumer.wanted_s + consumer.inactive_s:
            self._consumer = None
