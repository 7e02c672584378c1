"""The JetStream client of one account's MQTT sessions."""

from __future__ import annotations

from typing import Final

from natsfleet.router.jetstream.client import JetStreamClient, StoreError
from natsfleet.router.mqtt.settings import Settings
from natsfleet.shared.engine.native import MqttEngine

RESPONSE_TAG: Final = 1 << 48
"""The first of the tags of MQTT's internal subscriptions."""


class ConflictError(StoreError):
    """Another connection has claimed the session."""

    def __init__(self) -> None:
        super().__init__("another connection has claimed the session")


class Client(JetStreamClient):
    """The owner replaces `settings` on a reload."""

    def __init__(self, engine: MqttEngine, *, account: int, router_id: str, settings: Settings) -> None:
        super().__init__(engine, account=account, inbox=f"$MQTT.inbox.{router_id}.", tag=RESPONSE_TAG)
        self.settings = settings

    @property
    def prefix(self) -> str:
        return self.settings.api_prefix

    @property
    def timeout_s(self) -> float:
        return self.settings.timeout_ns / 1e9
