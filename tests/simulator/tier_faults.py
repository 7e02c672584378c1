"""The faults of the object store. Each hits all tiers, and undoes its fault before it returns."""

from __future__ import annotations

import trio

from tests.simulator.faults import Faults, last
from tests.simulator.marks import action
from tests.simulator.nodes import Node
from tests.simulator.object_store import ObjectStore


class TierFaults:
    def __init__(self, store: ObjectStore, faults: Faults) -> None:
        self._weaknesses = store.weaknesses
        self._faults = faults

    @action
    async def fail_tier(self, percent: int, seconds: float) -> None:
        """Requests fail without an effect."""
        with self._faults.affect("the errors of the object store"):
            self._weaknesses.failing_percent = percent
            await last(seconds)
            self._weaknesses.failing_percent = 0

    @action
    async def throttle_tier(self, percent: int, seconds: float) -> None:
        with self._faults.affect("the rate limit of the object store"):
            self._weaknesses.throttled_percent = percent
            await last(seconds)
            self._weaknesses.throttled_percent = 0

    @action
    async def delay_tier(self, delay_s: float, seconds: float) -> None:
        """Each request and each response draws its own delay, so they overtake each other."""
        with self._faults.affect("the latency of the object store"):
            self._weaknesses.delay_s = delay_s
            await last(seconds)
            self._weaknesses.delay_s = 0

    @action
    async def hang_tier(self, node: Node, seconds: float) -> None:
        """Hold one node's requests and responses."""
        with self._faults.affect(f"the link from {node.name} to the object store"):
            self._weaknesses.hung[node.machine] = trio.Event()
            await last(seconds)
            self._weaknesses.hung.pop(node.machine).set()

    @action
    async def lose_tier_responses(self, percent: int, delay_s: float, seconds: float) -> None:
        """Requests fail, but take effect. Half of them do so only up to `delay_s` later."""
        with self._faults.affect("the responses of the object store"):
            self._weaknesses.unanswered_percent = percent
            self._weaknesses.late_s = delay_s
            await last(seconds)
            self._weaknesses.unanswered_percent = 0

    @action
    async def garble_tier(self, percent: int, seconds: float) -> None:
        """A read returns a flipped bit, too few bytes or those of another object, or says that the object is missing."""
        with self._faults.affect("the bytes of the object store"):
            self._weaknesses.garbled_percent = percent
            await last(seconds)
            self._weaknesses.garbled_percent = 0
