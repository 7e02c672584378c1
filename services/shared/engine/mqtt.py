"""The control plane's commands for the MQTT sessions of a forwarding engine. None of them waits."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, TypeAlias

from msgspec import Meta, Struct

from services.shared.engine import _native
from services.shared.engine.forwarding import ForwardingEngine

Uint32: TypeAlias = Annotated[int, Meta(ge=0, le=0xFFFF_FFFF)]


class MqttSettings(Struct, frozen=True, kw_only=True):
    """The options that the engine needs, with defaults applied. `router_id` is a subject token unique to the process."""

    router_id: str
    ack_wait_ns: int
    timeout_ns: int
    max_ack_pending: int
    reject_qos2_publish: bool
    downgrade_qos2_subscribe: bool


class Subscription(Struct, frozen=True, kw_only=True):
    """A subscription of a session. This is also its stored form.

    `options` is the options byte of SUBSCRIBE. `number` is unique in the session. `consumer` is empty for QoS 0.
    """

    filter: str
    options: Annotated[int, Meta(ge=0, le=0xFF)]
    identifier: Uint32
    subjects: tuple[str, ...]
    is_shared: bool
    number: Uint32
    consumer: str


class SessionStart(Struct, frozen=True, kw_only=True):
    """A claimed session. `record` is the stored in-flight record, which the engine rewrites with `record_headers`.

    `record_subject` is empty if the session ends with its connection.
    """

    id: int
    is_present: bool
    record_subject: str
    record_headers: bytes
    record: bytes
    subscriptions: Sequence[Subscription]


class MqttEngine:
    """Accounts are identified by number, connections by `cid`."""

    __slots__ = ("_native",)

    def __init__(self, engine: ForwardingEngine) -> None:
        self._native = _native.Mqtt(engine.native)

    def configure(self, settings: MqttSettings) -> None:
        self._native.configure(settings)

    def set_wall_clock(self, wall_ms: int) -> None:
        self._native.set_wall_clock(wall_ms)

    def open_store(self, account: int, *, api_prefix: str, domain: str) -> None:
        """Say where an account's streams are. The account's other commands need this first."""
        self._native.open_store(account, api_prefix, domain)

    def subscribe(self, account: int, subject: str, *, tag: int) -> None:
        """Receive a subject as `Delivery` events. Unlike other internal subscriptions, it reaches other servers."""
        self._native.subscribe(account, subject, tag)

    def publish(
        self, account: int, subject: bytes, *, payload: bytes, reply: bytes = b"", headers: bytes = b"", tag: int = 0
    ) -> None:
        """Publish like a client. A request without a receiver gets a 503 status with `tag`."""
        self._native.publish(account, (subject, reply, headers, payload), tag)

    def start_session(self, cid: int, start: SessionStart) -> None:
        """Answer `MqttSessionRequested`. To refuse it, close the connection."""
        self._native.start_session(cid, start)

    def apply_change(self, cid: int, granted: Sequence[Subscription | None]) -> None:
        """Answer `MqttSubscribeReceived` with an entry per filter, or `MqttUnsubscribeReceived` with none."""
        self._native.apply_change(cid, granted)

    def publish_will(self, cid: int, *, account: int, will_id: int, will: bytes) -> None:
        """Publish a will. `MqttSessionEnded` reports the outcome under `cid`, which must be unused."""
        self._native.publish_will(cid, account, will_id, will)

    def resynchronize(self, account: int) -> None:
        """Have the account's sessions repeat what a change of stream leader may have lost."""
        self._native.resynchronize(account)
