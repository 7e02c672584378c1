"""Creates the missing hub streams of the connected sites, after a login or a reload, and until that succeeds."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from natsfleet.router.edge.admin import EnrolmentError
from natsfleet.router.edge.hub_streams import HubStreamError, create_hub_streams
from natsfleet.router.edge.outage import Outage
from natsfleet.router.jetstream.client import JetStreamClient
from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.config.site_template import list_hub_streams
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.process.ticks import find_next_tick
from natsfleet.shared.system.reports import StreamName, UnappliedDeclaration
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.quote import quote

CHECK_INTERVAL_S: Final = 5.0
"""The provider notices a reload within this time."""
RETRY_PAUSE_FACTOR: Final = 4
"""Before it tries the refused streams again, it pauses this many times as long as the last round took."""
RETRY_PAUSE_MAX_S: Final = 30.0


class SiteAccount(NamedTuple):
    """The account of the sites, and the options that name it."""

    name: str
    client: JetStreamClient
    edge: EdgeOptions


class HubStreamProvider:
    """`open_account` raises EnrolmentError if the sites have no account."""

    def __init__(
        self, leafnodes: LeafConnectHandler, log: Logger, *, open_account: Callable[[], Awaitable[SiteAccount]]
    ) -> None:
        self._leafnodes = leafnodes
        self._log = log
        self._open_account = open_account
        self._edge: EdgeOptions | None = None
        """The options with which all connections were last queued."""
        self._waiting: dict[int, None] = {}
        """The connections whose sites may lack a stream, in the order of their turns."""
        self._unapplied: dict[str, UnappliedDeclaration] = {}
        self._logged_in = trio.Event()
        self._outage = Outage(
            log,
            started="Cannot set up the streams of edge sites",
            ended="The hub no longer waits for JetStream to set up the streams of edge sites",
        )

    def on_login(self, cid: int) -> None:
        self._waiting[cid] = None
        self._logged_in.set()

    def check_all(self) -> None:
        """Check the streams of all connected sites in the next round."""
        self._edge = None

    def list_unapplied(self) -> list[UnappliedDeclaration]:
        return list(self._unapplied.values())

    async def run(self) -> None:
        while True:
            self._logged_in, started_s = trio.Event(), trio.current_time()
            with Boundary(self._log, "the hub's streams of sites"), suppress(EnrolmentError), self._outage.watch():
                await self._update_waiting()
                for cid in list(self._waiting):
                    await self._take_turn(cid)
            if self._unapplied:
                ended_s = trio.current_time()
                await trio.sleep_until(ended_s + min(RETRY_PAUSE_FACTOR * (ended_s - started_s), RETRY_PAUSE_MAX_S))
            with trio.move_on_at(find_next_tick(CHECK_INTERVAL_S)):
                await self._logged_in.wait()

    async def _update_waiting(self) -> None:
        """Queue all connections after a reload, and forget those that have closed."""
        enrolled, names = self._leafnodes.enrolled, set[str]()
        if self._edge is not self._leafnodes.policy.edge:
            self._edge = self._leafnodes.policy.edge
            self._waiting |= dict.fromkeys(enrolled)

        def sift(cids: Sequence[int]) -> None:
            for cid in cids:
                if cid in enrolled:
                    names.add(enrolled[cid].name)
                else:
                    del self._waiting[cid]

        await for_each_batch(list(self._waiting), sift)
        for site in self._unapplied.keys() - names:
            del self._unapplied[site]

    async def _take_turn(self, cid: int) -> None:
        # The connection goes to the end first, so that a stream which does not answer holds up no other site.
        self._waiting[cid] = self._waiting.pop(cid)
        if (site := self._leafnodes.enrolled.get(cid)) is not None and await self._provide(site.name):
            del self._waiting[cid]
        await trio.lowlevel.checkpoint()  # A template without hub streams needs no request.

    async def _provide(self, site: str) -> bool:
        """Return False if JetStream refuses one of the streams."""
        account = await self._open_account()
        try:
            await create_hub_streams(account.client, list_hub_streams(account.edge, site))
        except HubStreamError as error:
            name, earlier = StreamName(account.name, error.stream), self._unapplied.get(site)
            reason = f"The hub cannot set it up for the edge site {site}: {error.reason}"
            if earlier is None or (earlier.stream, earlier.reason) != (name, reason):
                self._unapplied[site] = UnappliedDeclaration(name, reason, time.time())
                self._log.warn(f"Edge site {quote(site)}: {error}", About(account.name))
            return False
        self._unapplied.pop(site, None)
        return True
