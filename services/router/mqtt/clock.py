"""Compares the router's clock with that of the stream which holds an account's sessions.

A router remembers nothing from before its start, so only JetStream can tell it that it has started with a wrong clock.
Nor can it tell a wrong step of its clock from a correction.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.jetstream.stream_time import read_stream_time
from natsfleet.router.mqtt.client import Client
from natsfleet.router.mqtt.streams import SESSIONS
from natsfleet.router.mqtt.sweeper import Sweeper
from natsfleet.shared.engine.native import MqttEngine
from natsfleet.shared.process.wall_clock import WALL_CLOCK

INTERVAL_S: Final = 10.0


def share_wall_clock(engine: MqttEngine) -> None:
    """Tell the engine the times by which queued messages expire."""
    readings_ms = [max(each, 0) // 1_000_000 for each in WALL_CLOCK.readings_ns()]
    engine.set_wall_clock(readings_ms, WALL_CLOCK.held_before_ns // 1_000_000)


class ClockCheck:
    """Makes one account's session stream a witness of the router's clock."""

    def __init__(self, engine: MqttEngine, client: Client, sweeper: Sweeper, *, account: str) -> None:
        self._engine = engine
        self._client = client
        self._sweeper = sweeper
        self._account = account

    async def compare(self) -> None:
        """Call this before a session is aged. Raise StoreError if the stream does not answer."""
        heard = await read_stream_time(self._client, SESSIONS)
        WALL_CLOCK.hear(self._account, time_ns=heard.time_ns, is_doubted=heard.is_doubted)
        share_wall_clock(self._engine)

    def close(self) -> None:
        """Call this when the account is removed, because its stream can then confirm no step."""
        WALL_CLOCK.forget(self._account)

    async def follow(self) -> None:
        """Compare again while the clocks disagree, and have the sweeper follow the changes, until cancelled."""
        swept = (0, range(0))
        while True:
            await trio.sleep(INTERVAL_S)
            if WALL_CLOCK.is_disputed_by(self._account):
                with suppress(StoreError):  # the sweeper reports an unavailable stream
                    await self.compare()
            current = (WALL_CLOCK.held_before_ns, WALL_CLOCK.early_stamps_ns)
            if current != swept:
                swept = current
                self._sweeper.read_again()
