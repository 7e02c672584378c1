"""All sites of a run, real and simulated, and the events that they send."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Final, TypeVar

import trio

from tests.kit.eventually import pace
from tests.kit.many_sites.hub import ShippedHub
from tests.kit.many_sites.origin import Event
from tests.kit.many_sites.real_site import RealSite, real_site
from tests.kit.many_sites.site import SimulatedSite, SimulatedSites

EVENT_BYTES: Final = 128
ADDS_IN_FLIGHT: Final = 8
STEP_S: Final = 0.02
_Item = TypeVar("_Item")


async def run_for_each(items: Iterable[_Item], action: Callable[[_Item], Awaitable[object]], *, at_once: int) -> None:
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    async with trio.open_nursery() as nursery:
        for _ in range(at_once):
            nursery.start_soon(work)


def format_site_name(number: int) -> str:
    return f"site{number:04}"


def _format_event(site: str, number: int) -> bytes:
    return f"{site} {number} ".encode().ljust(EVENT_BYTES, b".")


class Sites:
    """The real sites run until `nursery` is cancelled."""

    def __init__(self, hub: ShippedHub, simulator: SimulatedSites, nursery: trio.Nursery) -> None:
        self.real: list[RealSite] = []
        self.simulated: Final = simulator.sites
        self._hub = hub
        self._simulator = simulator
        self._nursery = nursery

    @property
    def events(self) -> dict[str, list[Event]]:
        """What each site has stored so far."""
        return {each.name: each.events for each in self.real} | {
            each.name: each.origin.events for each in self.simulated
        }

    def list_half(self) -> list[RealSite | SimulatedSite]:
        """Return every second site of each kind."""
        return [*self.real[1::2], *self.simulated[1::2]]

    async def grow(self, *, total: int, real: int) -> None:
        """Add and start sites until there are `total`, of which the first are `real`."""
        while len(self.real) < real:
            await self.add_real()
        names = map(format_site_name, range(len(self.real) + len(self.simulated) + 1, total + 1))
        async with self._hub.registrar() as registrar:

            async def add(name: str) -> None:
                self._simulator.start(await registrar.add(name))

            await run_for_each(names, add, at_once=ADDS_IN_FLIGHT)

    async def add_real(self) -> RealSite:
        """Add the next site, and run it as a node."""
        await self._nursery.start(self._run_real, format_site_name(len(self.real) + len(self.simulated) + 1))
        return self.real[-1]

    async def _run_real(self, name: str, task_status: trio.TaskStatus[None]) -> None:
        async with real_site(self._hub, name) as site:
            self.real.append(site)
            task_status.started()
            await trio.sleep_forever()

    async def send_one_each(self) -> None:
        for site in self.simulated:
            site.origin.append(_format_event(site.name, len(site.origin.events) + 1))
        for real in self.real:
            await real.publish(_format_event(real.name, len(real.events) + 1))

    @contextlib.asynccontextmanager
    async def sending(self, interval_s: float) -> AsyncIterator[None]:
        """Have each site store one event in each interval, at times that are spread over it."""
        ended, started_s = trio.Event(), time.monotonic()

        async def send_real(site: RealSite, offset: float) -> None:
            for number in itertools.count():
                with trio.move_on_after(max(started_s + (number + offset) * interval_s - time.monotonic(), 0)):
                    await ended.wait()
                if ended.is_set():
                    return
                await site.publish(_format_event(site.name, len(site.events) + 1))

        async def send_simulated() -> None:
            sent, turns = 0, itertools.cycle(self.simulated)
            while not ended.is_set():
                due = int((time.monotonic() - started_s) / interval_s * len(self.simulated))
                for site in itertools.islice(turns, due - sent):
                    site.origin.append(_format_event(site.name, len(site.origin.events) + 1))
                sent = due
                await pace(STEP_S, why="the rate of events")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_simulated)
            for index, site in enumerate(self.real):
                nursery.start_soon(send_real, site, index / len(self.real))
            yield
            ended.set()
