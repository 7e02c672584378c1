"""Tells a node without JetStream that its clock is behind those of most other nodes.

The nodes send each other their system time. A delay makes a reading earlier, so it never expires a credential too soon.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from typing import Annotated, Final, NamedTuple

import msgspec
from msgspec import Meta, Struct

from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.process.wall_clock import SKEW_NS
from natsfleet.shared.wire.internal_subjects import CLOCKS

INTERVAL_S: Final = 5.0
FIRST_INTERVAL_S: Final = 0.5
FIRST_ROUNDS: Final = 10
"""The routes come up during these rounds, which have the shorter interval."""
READING_LIFETIME_NS: Final = 16_000_000_000
CLOCKS_MIN: Final = 3
"""If two clocks differ, nothing says which one is wrong."""


class _Report(Struct, frozen=True):
    name: str
    time_ns: Annotated[int, Meta(ge=0, le=1 << 62)]


class _Reading(NamedTuple):
    """Another node's time as an offset from the monotonic clock, and the monotonic time at which it was heard."""

    offset_ns: int
    heard_ns: int


class PeerClocks:
    """`on_time` gets the time with which the majority overrules this clock, or 0. It is None on a JetStream node.

    `name` is the same after a restart, so that no clock counts twice.
    """

    def __init__(self, peers: PeerRequests, *, name: str, on_time: Callable[[int], None] | None) -> None:
        self._peers = peers
        self._name = name
        self._on_time = on_time
        self._readings: dict[str, _Reading] = {}

    async def run(self) -> None:
        """Send and compare until cancelled."""
        self._peers.subscribe(CLOCKS, self._receive)
        for _ in range(FIRST_ROUNDS):
            await wait_for_tick(FIRST_INTERVAL_S)
            self._send()
        while True:
            await wait_for_tick(INTERVAL_S)
            self._send()
            self._compare()

    def _send(self) -> None:
        self._peers.send(CLOCKS, msgspec.json.encode(_Report(self._name, time.time_ns())), reply="")

    def _receive(self, payload: bytes) -> None:
        report = self._peers.decode(payload, _Report)
        if report is None or report.name == self._name:
            return
        now_ns = time.monotonic_ns()
        is_new = report.name not in self._readings
        self._readings[report.name] = _Reading(report.time_ns - now_ns, now_ns)
        if is_new:
            self._send()
            self._compare()

    def _compare(self) -> None:
        """With too few clocks, the last verdict stays."""
        now_ns = time.monotonic_ns()
        oldest_ns = now_ns - READING_LIFETIME_NS
        self._readings = {name: each for name, each in self._readings.items() if each.heard_ns >= oldest_ns}
        own_ns = time.time_ns()
        times_ns = [own_ns, *(now_ns + each.offset_ns for each in self._readings.values())]
        if self._on_time is None or len(times_ns) < CLOCKS_MIN:
            return
        # More than half of the clocks have reached this time.
        reached_ns = statistics.median_low(times_ns)
        self._on_time(reached_ns if reached_ns > own_ns + SKEW_NS else 0)
