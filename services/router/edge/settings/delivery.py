"""Offers each site that is connected to this node the settings that it lacks."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.outage import Outage
from natsfleet.router.edge.settings.links import SiteLinks
from natsfleet.router.edge.settings.plan import Plan
from natsfleet.router.edge.settings.plan_reader import PlanReader
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system.site_settings import ServerReport
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

CHECK_INTERVAL_S: Final = 5.0
"""A node that has missed the announcement of a change finds it within this time."""


class SettingsDelivery:
    """Judges a state only by a plan that was read after it arrived. An older plan could undo what another node sent."""

    def __init__(self, links: SiteLinks, plans: PlanReader, log: Logger) -> None:
        self._links = links
        self._plans = plans
        self._log = log
        self._plan = Plan()
        self._reporting: set[int] = set()
        """The connections that have sent a state."""
        self._changed: set[int] = set()
        """Those whose state has arrived since the last round began."""
        self._due: set[int] = set()
        self._woken = trio.Event()
        self._outage = Outage(
            log,
            started="Cannot read the settings of edge sites",
            ended="JetStream answers for the settings of edge sites again",
        )

    def on_change(self, cid: int, report: ServerReport) -> None:
        if not report.node:
            for connections in (self._reporting, self._changed, self._due):
                connections.discard(cid)
        elif report.state is not None:
            self._reporting.add(cid)
            self._changed.add(cid)
            self.wake()

    def wake(self) -> None:
        self._woken.set()

    async def run(self) -> None:
        while True:
            self._woken = trio.Event()
            if self._reporting:
                with Boundary(self._log, "the settings of sites"), suppress(EnrolmentError), self._outage.watch():
                    await self._deliver()
            with trio.move_on_at(find_next_tick(CHECK_INTERVAL_S) if self._reporting else math.inf):
                await self._woken.wait()

    async def _deliver(self) -> None:
        self._due |= self._changed
        self._changed.clear()
        plan = await self._plans.read()
        if plan != self._plan:
            self._plan = plan
            self._due |= self._reporting
        while self._due:
            cid = self._due.pop()
            if cid not in self._changed and (report := self._links.describe(cid)) is not None:
                self._links.show(cid, plan.assess(report))
                if (offer := plan.decide_offer(report)) is not None:
                    self._links.offer(cid, offer)
            await trio.lowlevel.checkpoint()
