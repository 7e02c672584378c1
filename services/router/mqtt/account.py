"""The MQTT streams of one account, and what its sessions share."""

from __future__ import annotations

import math
from typing import Final

import trio

from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.mqtt.client import Client
from natsfleet.router.mqtt.clock import ClockCheck
from natsfleet.router.mqtt.consumers import Consumers
from natsfleet.router.mqtt.ownership import Ownership, SessionLocks
from natsfleet.router.mqtt.settings import Settings
from natsfleet.router.mqtt.store import SessionStore
from natsfleet.router.mqtt.streams import open_streams
from natsfleet.router.mqtt.sweeper import Sweeper
from natsfleet.router.mqtt.wills import Attempt, WillPublisher
from natsfleet.shared.engine.native import MqttEngine
from natsfleet.shared.telemetry.boundary import DESCRIPTION, report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.quote import quote

WARNING_INTERVAL_S: Final = 60.0


class _Opening:
    """An attempt to open the streams, which all waiting connections share."""

    def __init__(self) -> None:
        self.done = trio.Event()
        self.error = ""


class Account:
    def __init__(
        self,
        engine: MqttEngine,
        *,
        number: int,
        name: str,
        router_id: str,
        settings: Settings,
        attempt_will: Attempt,
        log: Logger,
    ) -> None:
        engine.open_store(number, api_prefix=settings.api_prefix, domain="")
        self.number = number
        self.name = name
        self.domain = ""
        self.client = Client(engine, account=number, router_id=router_id, settings=settings)
        self.store = SessionStore(self.client)
        self.consumers = Consumers(self.client, self.store)
        self.locks = SessionLocks()
        self.wills = WillPublisher(self.client, self.store, attempt_will, on_error=self._warn, log=log)
        self.ownership = Ownership(self.client, self.store, self.consumers, router_id=router_id, wills=self.wills)
        self.sweeper = Sweeper(
            self.client,
            self.store,
            self.ownership,
            self.locks,
            wills=self.wills,
            router_id=router_id,
            on_error=self._warn,
            log=log,
        )
        self.clock = ClockCheck(engine, self.client, self.sweeper, account=name)
        self._engine = engine
        self._log = log
        self._opening: _Opening | None = None
        self._warned_at = -math.inf

    async def open(self) -> None:
        """Find or create the streams, unless they are known to exist. Raise StoreError on failure."""
        if (opening := self._opening) is None:
            opening = self._opening = _Opening()
            try:
                layout = await open_streams(self.client, account=self.name, log=self._log)
                await self.clock.compare()
                self.store.prefix, self.domain = layout.prefix, layout.domain
                self._engine.open_store(self.number, api_prefix=self.client.settings.api_prefix, domain=layout.domain)
            except StoreError as error:
                opening.error, self._opening = str(error), None
            except Exception as error:
                report_internal_error(self._log, "the opening of an account's MQTT streams", error)
                opening.error, self._opening = DESCRIPTION, None
            opening.done.set()
        if not opening.done.is_set():
            await opening.done.wait()
        if opening.error:
            raise StoreError(opening.error)

    def distrust_streams(self) -> None:
        """Check the streams again for the next connection."""
        if self._opening is not None and self._opening.done.is_set():
            self._opening = None

    def _warn(self, error: StoreError) -> None:
        if trio.current_time() >= self._warned_at + WARNING_INTERVAL_S:
            self._warned_at = trio.current_time()
            self._log.warn(
                f"Cannot check the MQTT sessions of account {quote(self.name)} for wills and expiry: {error}"
            )
