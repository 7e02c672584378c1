"""The faults that only a hub and its sites have. Those of `faults.py` that take any server apply to a site too."""

from __future__ import annotations

from functools import partial

from tests.kit.eventually import eventually
from tests.simulator.cluster import Cluster
from tests.simulator.edge import REPEAT_S, Site
from tests.simulator.events import Events, name_copy
from tests.simulator.faults import Faults, Offset, last
from tests.simulator.marks import action
from tests.simulator.nodes import Node
from tests.simulator.streams import BUCKETS

RECORDING_S = 1.0
"""Within this time, a site records some events."""
DRAINING_S = 1.0
"""Within this time, the hub stores what it has received from a site."""


class SiteFaults:
    def __init__(self, cluster: Cluster, faults: Faults, events: Events) -> None:
        self._cluster, self._hub, self._faults, self._events = cluster, cluster.hub, faults, events

    @action
    async def slow_link(self, site: Site, bytes_per_s: int, seconds: float) -> None:
        with self._faults.affect(f"the bandwidth of {site.name}"):
            site.limit_bandwidth(max(bytes_per_s, 1))
            await last(seconds)
            site.limit_bandwidth(None)

    @action
    async def outage(self, site: Site, days: int, seconds: float) -> None:
        """Cut a running site off. In the middle of that time, so many days pass at once."""
        with self._events.disturb(), site.cut_off():
            await last(seconds / 2)
            self._skip(site, days)
            await last(seconds / 2)

    @action
    async def switch_off(self, site: Site, days: int, seconds: float) -> None:
        """Cut a site off for some seconds, and then stop it for so many days."""
        with self._faults.affect(f"the processes of {site.name}"), self._events.disturb(), site.cut_off():
            await last(seconds)
            await site.stop()
            site.cut_power()
            self._skip(site, days)
            site.start()

    def _skip(self, site: Site, days: int) -> None:
        """No connection lasts through such an outage."""
        site.lose_connection()
        self._hub.skip_days(days)
        self._events.on_days_skipped()

    @action
    async def boot_with_clock(self, site: Site, offset_s: Offset, seconds: float) -> None:
        """A site with unsent events loses power. It boots with its link and a wrong clock, which is corrected later."""
        with self._faults.affect(f"the processes of {site.name}"), self._events.disturb():
            with site.cut_off():
                await last(RECORDING_S)
            with self._faults.misset_clock(site, offset_s):
                site.cut_power()
                site.start()
                await last(seconds)

    @action
    async def replace_device(self, site: Site) -> None:
        """The device breaks, and the operator enrols a new one under its name."""
        with (
            self._faults.affect(f"the processes of {site.name}"),
            self._faults.affect(f"the disk space of {site.name}"),
            self._events.disturb(),
        ):
            site.cut_power()
            self._events.on_replaced(site)
            await self._hub.enrol(site)
            await last(0.01)

    @action
    async def fill_copy(self, site: Site, via: Node, seconds: float) -> None:
        """The hub's copy of the site's events refuses further messages."""
        with self._faults.affect("the hub's streams"):
            # A limit below the count would remove messages, so none may arrive until the limit applies.
            with site.cut_off():
                await last(DRAINING_S)
                limit = partial(self._limit_copy, site, via, is_full=True)
                await eventually(limit, within_s=REPEAT_S, what="the hub's copy to be limited")
            await last(seconds)
            lift = partial(self._limit_copy, site, via, is_full=False)
            await eventually(lift, within_s=REPEAT_S, what="the limit of the hub's copy to be lifted")

    async def _limit_copy(self, site: Site, via: Node, *, is_full: bool) -> bool:
        info = await self._cluster.request(via.name, f"$JS.API.STREAM.INFO.{name_copy(site)}")
        if "config" not in info:
            return False
        limits = {"max_msgs": -1, "discard": "new"}
        if is_full:
            limits["max_msgs"] = max(info["state"]["messages"], 1)
        return await self._cluster.change(via.name, f"STREAM.UPDATE.{name_copy(site)}", info["config"] | limits)

    @action
    async def restore_hub(self, seconds: float) -> None:
        """Back the hub up, and after some seconds restore its buckets and its copies of the sites' events."""
        streams = [*(f"KV_{bucket}" for bucket in BUCKETS), *map(name_copy, self._hub.sites.values())]
        with self._faults.affect("the hub's streams"), self._events.disturb():
            backed_up = self._events.list_seen()
            await self._hub.back_up()
            await last(seconds)
            await self._hub.restore(streams)
            self._events.on_restored(backed_up)
