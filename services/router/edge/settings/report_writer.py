"""Stores the reports about this node's sites, so that every node can describe a site that is away."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Final

import trio
from msgspec.structs import replace

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.outage import Outage
from natsfleet.router.edge.settings.links import SiteLinks
from natsfleet.router.edge.settings.plan_reader import PlanReader
from natsfleet.router.edge.settings.store import merge_reports
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system.site_settings import ServerReport
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

PAUSE_S: Final = 1.0
"""The time between two rounds, each of which writes a site's record at most once."""
RETRY_PAUSE_S: Final = 10.0
REFRESH_S: Final = 3600.0
"""If a node crashes, the stored last contact of its sites is at most this old."""


class ReportWriter:
    def __init__(self, links: SiteLinks, plans: PlanReader, log: Logger) -> None:
        self._links = links
        self._plans = plans
        self._log = log
        self._unwritten: dict[str, list[ServerReport]] = {}
        self._woken = trio.Event()
        self._outage = Outage(
            log, started="Cannot store the state of edge sites", ended="The state of edge sites is stored again"
        )

    def add(self, report: ServerReport) -> None:
        """A connection that has not sent its state, such as the check of `edge join`, must not replace one that has."""
        if report.takes_settings and report.state is None:
            return
        site = report.name.site
        self._unwritten[site] = merge_reports([*self._unwritten.get(site, ()), replace(report, node="")])
        self._woken.set()

    def list_unwritten(self) -> list[ServerReport]:
        return [report for reports in self._unwritten.values() for report in reports]

    async def run(self) -> None:
        refresh_at = find_next_tick(REFRESH_S)
        while True:
            if not self._unwritten:
                self._woken = trio.Event()
                with trio.move_on_at(refresh_at if self._links else math.inf):
                    await self._woken.wait()
            if trio.current_time() >= refresh_at:
                refresh_at = find_next_tick(REFRESH_S)
                await self._refresh()
            pause_s = RETRY_PAUSE_S
            with Boundary(self._log, "the state of sites"), suppress(EnrolmentError), self._outage.watch():
                await self._write()
                pause_s = PAUSE_S
            await trio.sleep(pause_s)

    async def _refresh(self) -> None:
        for cid in self._links.list_connections():
            if (report := self._links.describe(cid)) is not None:
                self.add(report)
            await trio.lowlevel.checkpoint()

    async def _write(self) -> None:
        store = await self._plans.open_store()
        for site in list(self._unwritten):
            reports = self._unwritten[site]
            await store.add_reports(site, reports)
            if self._unwritten[site] is reports:
                del self._unwritten[site]
