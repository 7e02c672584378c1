"""The events that the sites record. The hub must store each acknowledged one once, and must not understate the backlog."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

from tests.faults.history.clients import Client, Recorder
from tests.faults.history.records import FaultKind, Publish, Request, Stream
from tests.kit.eventually import every, pace
from tests.simulator.cluster import Cluster
from tests.simulator.edge import Site, read_stream
from tests.simulator.marks import action

EVENT_BYTES = 500
AUDIT_INTERVAL_S = 2.0
REPORT_DELAY_S = 10.0
"""The hub's figure for a backlog may be this late."""
COUNTED_BYTES_PER_S = 32_000
"""On a slower link, and for the report's delay after it, the hub may say that it does not know the backlog.

Any other figure is judged as a count.
"""
SETTLING_S = 15.0
"""After a fault of a server or of its connection, the figure is not judged for this long."""
_WRONG_CLOCKS = (FaultKind.CLOCK_FORWARD, FaultKind.CLOCK_BACK)


def name_copy(site: Site) -> str:
    return f"EVENTS_{site.name}"


class _Account:
    """What is known about the events of one site. Each set has the numbers of their requests."""

    def __init__(self, site: Site, recorder: Recorder) -> None:
        self.site, self.copy = site, Stream(name_copy(site))
        self.client = Client(SimpleNamespace(servers={site.name: site}), site.name, recorder)
        self.seen: set[int] = set()
        """A check has found these at the hub, and no restore has undone that."""
        self.undone: set[int] = set()
        """A restore may have taken these from the hub, after the site had learned that they were stored."""
        self.discarded: set[int] = set()
        """These were on a device that has been replaced."""


class Events:
    def __init__(self, cluster: Cluster, recorder: Recorder) -> None:
        self._cluster, self._recorder = cluster, recorder
        self._accounts = {site: _Account(site, recorder) for site in cluster.hub.sites.values()}
        self._idle: list[Site] = []
        self._skipped_at = 0.0
        self._disturbances = 0
        self._disturbed_at = -SETTLING_S
        self._failures: dict[str, str] = {}
        """The first failure of each kind."""

    @property
    def clients(self) -> list[Client]:
        return [account.client for account in self._accounts.values()]

    @action
    async def record(self, site: Site, events: int) -> None:
        account = self._accounts[site]
        for _ in range(events):
            await account.client.send(account.copy, Publish(f"events.{site.name}.sale", EVENT_BYTES))

    @action
    async def idle(self, site: Site, seconds: float) -> None:
        """The site has no steady events, which could make up for older ones that its backlog leaves out."""
        self._idle.append(site)
        await pace(seconds, why="the site is idle")
        self._idle.remove(site)

    async def record_unless_idle(self, site: Site) -> None:
        if site not in self._idle:
            await self.record(site, 1)

    # What excuses a loss

    def on_days_skipped(self) -> None:
        self._skipped_at = self._recorder.now()

    def on_replaced(self, site: Site) -> None:
        account = self._accounts[site]
        account.discarded = {event.number for event in self._list_events(account)}

    def list_seen(self) -> set[int]:
        """Return events that a backup which begins now must have."""
        return set().union(*(account.seen for account in self._accounts.values()))

    def on_restored(self, backed_up: set[int]) -> None:
        for account in self._accounts.values():
            account.seen &= backed_up
            account.undone |= {event.number for event in self._list_events(account)} - backed_up

    def _list_events(self, account: _Account) -> list[Request]:
        return [each for each in self._recorder.history.requests if each.stream == account.copy]

    def list_owed(self, site: Site) -> list[Request]:
        """Return the events that the hub must get."""
        account = self._accounts[site]
        acknowledged = [event for event in self._list_events(account) if event.has_succeeded]
        return [event for event in acknowledged if not self._may_be_lost(account, event)]

    def _may_be_lost(self, account: _Account, event: Request) -> bool:
        if event.number in account.seen:
            return False
        if event.number in account.discarded:
            return True
        # The site may remove what the hub has stored once, as soon as that seems to have reached its `max_age`.
        faults = [each for each in self._recorder.history.faults if each.kind in _WRONG_CLOCKS]
        had_wrong_clock = any(each.node == account.site.name and event.sent_at < each.ended_at for each in faults)
        return event.number in account.undone and (had_wrong_clock or event.sent_at < self._skipped_at)

    # The hub's copies

    async def find_site_problem(self, site: Site) -> str:
        account = self._accounts[site]
        is_stored = await account.client.call(account.copy, Publish(f"events.{site.name}.check"))
        return "" if is_stored else "it stores no event"

    async def find_missing(self, site: Site, via: str, owed: list[Request]) -> str:
        account = self._accounts[site]
        if (messages := await read_stream(self._cluster.servers[via], account.copy.name)) is None:
            return "it cannot be read"
        stored = Counter(int(message.payload) for message in messages)
        if repeated := [number for number, count in stored.items() if count > 1]:
            text = f"{account.copy.name}: {len(repeated)} event(s) are stored more than once\n{repeated}"
            self._failures.setdefault("repeated", text)
        if missing := [event for event in owed if event.number not in stored]:
            first, last = missing[0], missing[-1]
            span = f"from #{first.number} at {first.sent_at:.3f} to #{last.number} at {last.sent_at:.3f}"
            return f"it lacks {len(missing)} of {len(owed)}, {span}"
        account.seen = set(stored)
        return ""

    # The backlog

    @contextmanager
    def disturb(self) -> Iterator[None]:
        """Mark a fault during which the hub cannot know a site's backlog. A slow link and a full copy are none."""
        self._disturbances += 1
        try:
            yield
        finally:
            self._disturbances -= 1
            self._disturbed_at = self._recorder.now()

    async def audit_backlogs(self, via: str) -> None:
        """Compare the hub's figures with the truth, until cancelled."""
        async for _ in every(AUDIT_INTERVAL_S):
            for account in self._accounts.values():
                if self._is_settled():
                    await self._audit_backlog(account, via)

    def _is_settled(self) -> bool:
        return not self._disturbances and self._recorder.now() > self._disturbed_at + SETTLING_S

    async def _audit_backlog(self, account: _Account, via: str) -> None:
        due_at = self._recorder.now() - REPORT_DELAY_S
        owed = sum(event.succeeded_at < due_at for event in self.list_owed(account.site))
        if owed <= len(account.seen):
            return
        was_slow = account.site.was_slower_than(COUNTED_BYTES_PER_S, within_s=REPORT_DELAY_S)
        row = await self._cluster.hub.describe(account.site)
        if row is None or not row.is_connected or row.status is None:
            return
        if not row.status.is_counted and was_slow:
            return
        # The hub's count is read last, so that what arrives meanwhile only lowers the truth.
        info = await self._cluster.request(via, f"$JS.API.STREAM.INFO.{account.copy.name}")
        if "state" not in info or not self._is_settled():
            return
        missing = owed - info["state"]["messages"]
        if row.status.unsent < missing:
            text = (
                f"{account.site.name}: the hub understates the backlog\nAt {self._recorder.now():.3f} it reports "
                f"{row.status.unsent} unsent, and lacks {missing} events that are over {REPORT_DELAY_S:g} s old"
            )
            self._failures.setdefault("backlog", text)

    def list_failures(self) -> list[str]:
        return list(self._failures.values())
